//! Carries the requests of `fleet.proto` in those of the peer protocol.

use super::PeerError;
use crate::common::error::Error;
use crate::common::error_code;
use pb::request::Kind;
use prost::Message;
use quorate_proto::fleet_v1 as pb;
use quorate_proto::peer::request::Kind as PeerRequest;
use quorate_proto::peer::response::Kind as PeerResponse;

pub(crate) fn encode(kind: Kind) -> PeerRequest {
    PeerRequest::Fleet(pb::Request { kind: Some(kind) }.encode_to_vec().into())
}

/// [`Error::NotLeader`] means that the request had no effect.
pub(crate) fn decode(response: Result<PeerResponse, PeerError>) -> Result<pb::Response, Error> {
    decode_as(response)
}

/// As [`decode`], also for the responses of `recovery_peer.proto`.
pub(crate) fn decode_as<M: Message + Default>(response: Result<PeerResponse, PeerError>) -> Result<M, Error> {
    match response {
        Ok(PeerResponse::Fleet(body) | PeerResponse::Recovery(body)) => {
            M::decode(body).map_err(|_| Error::TimeoutConnectionLost)
        }
        Err(PeerError::Failed(failure)) if failure.code == 0 => Err(Error::NotCapable),
        Err(PeerError::Failed(failure)) => Err(error_code::from_code(failure.code).unwrap_or(Error::LeaderChanged)),
        Err(PeerError::NotConnected(_) | PeerError::Refused(_) | PeerError::Overloaded) => Err(Error::NotLeader),
        Ok(_) | Err(PeerError::Lost | PeerError::Timeout) => Err(Error::TimeoutConnectionLost),
    }
}
