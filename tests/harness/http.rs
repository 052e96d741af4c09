//! A minimal HTTP/1.1 client that normalizes responses so that two servers can be compared.

use anyhow::{Context, Result};
use quorate_testkit::wait::WAIT_TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::streams::read_timeout;

/// The headers to compare. All others are implementation details.
const HEADERS: &[&str] = &[
    "access-control-allow-headers",
    "access-control-allow-methods",
    "access-control-allow-origin",
    "content-type",
    "grpc-metadata-content-type",
    "location",
    "x-content-type-options",
];

/// Numeric fields that differ between any two servers.
const MASKED_FIELDS: &[&str] = &["cluster_id", "member_id", "raft_term", "hash"];

/// A response with server-specific values masked.
#[derive(Debug, PartialEq, Eq)]
pub struct Response {
    /// The status line.
    pub status: String,
    /// The compared headers, sorted.
    pub headers: Vec<String>,
    /// The body, followed by `<open>` if the stream had not ended.
    pub body: String,
}

/// Sends a request on a new connection and reads until the response ends. `line` holds the method, the path, headers as
/// `@Name=Value`, and the body, separated by spaces. For a stream that stays open after N messages, it begins with `N`.
///
/// # Errors
/// When the connection fails.
pub async fn request(address: &str, line: &str) -> Result<Response> {
    let (first, rest) = line.split_once(' ').context("a method")?;
    let open_after = first.parse::<usize>().ok();
    let line = if open_after.is_some() { rest } else { line };
    let (method, rest) = line.split_once(' ').context("a method")?;
    let (path, mut body) = rest.split_once(' ').unwrap_or((rest, ""));
    let mut head = format!("{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n");
    while let Some(header) = body.strip_prefix('@') {
        let (header, rest) = header.split_once(' ').unwrap_or((header, ""));
        head += &format!("{}\r\n", header.replacen('=', ": ", 1));
        body = rest;
    }
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).await?;
    let mut response = Vec::new();
    let mut open = false;
    loop {
        let limit = open_after.map_or(WAIT_TIMEOUT, |expected| read_timeout(message_count(&response), expected));
        match timeout(limit, stream.read_buf(&mut response)).await {
            Ok(Ok(0)) => break,
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return Err(error.into()),
            Err(_) => {
                open = true;
                break;
            }
        }
    }
    let response = String::from_utf8_lossy(&response).into_owned();
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    let mut lines = head.lines();
    let status = lines.next().unwrap_or_default().to_owned();
    let headers: Vec<String> = lines.map(lower_name).collect();
    let chunked = headers.iter().any(|header| header == "transfer-encoding: chunked");
    let mut body = mask(&if chunked { unchunk(body) } else { body.to_owned() }, address);
    if open {
        body += "<open>";
    }
    let is_compared = |header: &String| HEADERS.iter().any(|name| header.starts_with(&format!("{name}:")));
    let mut headers: Vec<String> = headers.into_iter().filter(is_compared).collect();
    headers.sort();
    Ok(Response { status, headers, body })
}

/// Counts the messages of a JSON stream.
fn message_count(response: &[u8]) -> usize {
    String::from_utf8_lossy(response).matches("{\"result\":").count()
}

fn lower_name(header: &str) -> String {
    match header.split_once(':') {
        Some((name, value)) => format!("{}:{value}", name.to_lowercase()),
        None => header.to_owned(),
    }
}

fn unchunk(mut body: &str) -> String {
    let mut decoded = String::new();
    while let Some((size, rest)) = body.split_once("\r\n") {
        let Some(chunk) = usize::from_str_radix(size, 16).ok().and_then(|size| rest.get(..size)) else { break };
        decoded += chunk;
        body = rest[chunk.len()..].trim_start_matches("\r\n");
    }
    decoded
}

fn mask(body: &str, address: &str) -> String {
    let mut masked = body.replace(address, "ADDRESS");
    for name in MASKED_FIELDS {
        masked = mask_number(&masked, &format!("\"{name}\":"), 0);
    }
    // Server-generated IDs are long. IDs chosen by the test are short.
    mask_number(&masked, "\"ID\":", 8)
}

/// Masks the numbers after `name` that have more than `digits_kept` digits.
fn mask_number(text: &str, name: &str, digits_kept: usize) -> String {
    let mut parts = text.split(name);
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find([',', '}']).unwrap_or(part.len());
        let number = if part[..end].len() > digits_kept + 2 { "#" } else { &part[..end] };
        masked = masked + name + number + &part[end..];
    }
    masked
}
