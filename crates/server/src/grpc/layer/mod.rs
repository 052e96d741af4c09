//! The tower layers around the gRPC services. Each is a function from the inner service to the outer one; the order is
//! in [`super::serve`].

mod admission;
mod audit;
mod authorization;
mod deadline;
mod offload;
mod old_clients;
mod receive;
mod size_limits;

pub use admission::admission;
pub use audit::audit;
pub use authorization::authorization;
pub use deadline::deadline;
pub use offload::{ListRuntime, offload};
pub use old_clients::old_clients;
pub use receive::receive;
pub use size_limits::size_limits;

/// A stateless tower service from `R` to `T`. Its state travels in the request, so a stack costs nothing to build.
pub trait Handler<R, T>: tower::Service<R, Response = T, Error = tonic::Status, Future: Send> + Copy + Send {}

impl<R, T, S> Handler<R, T> for S where
    S: tower::Service<R, Response = T, Error = tonic::Status, Future: Send> + Copy + Send
{
}
