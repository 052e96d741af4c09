//! `txn`: conditions and two lists of requests, one per line, from standard input.

mod grammar;

use std::io::BufRead;

use clap::Args;
use quorate_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};

use crate::context::Context;
use crate::error::{CliError, Exit};
use crate::input::{Input, trim};
use crate::output::{Reply, print_line};

/// Maximum lines per section. A short line costs far more time and memory once it is parsed.
const SECTION_LINES_MAX: usize = 1 << 18;

/// Arguments of `txn`.
#[derive(Debug, Clone, Default, Args)]
pub struct TxnArgs {
    /// Prompt for each section
    #[arg(short, long)]
    interactive: bool,

    #[arg(hide = true)]
    unexpected: Vec<String>,
}

impl TxnArgs {
    /// Reads a transaction and executes it.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        if !self.unexpected.is_empty() {
            return Err(CliError::usage("txn command does not accept argument"));
        }
        let request = read(&mut Input::for_request(context.options.max_request_bytes), self.interactive)?;
        let response = context.client().await?.kv().txn(request).await?;
        context.print(Reply::Txn(&response))
    }
}

/// Reads the three sections of a transaction, each ended by an empty line.
fn read(input: &mut Input<impl BufRead>, interactive: bool) -> Result<TxnRequest, CliError> {
    let prompt = |text: &str| if interactive { print_line(text) } else { Ok(()) };
    prompt("compares:")?;
    let compare: Vec<Compare> = read_section(input, interactive, grammar::compare)?;
    prompt("success requests (get, put, del):")?;
    let success: Vec<RequestOp> = read_section(input, interactive, grammar::operation)?;
    prompt("failure requests (get, put, del):")?;
    let failure = read_section(input, interactive, grammar::operation)?;
    Ok(TxnRequest { compare, success, failure })
}

/// Interactive lines are validated immediately. Piped lines are parsed after the whole section is read, so oversized
/// input fails quickly.
fn read_section<T>(
    input: &mut Input<impl BufRead>,
    interactive: bool,
    parse: impl Fn(&[u8]) -> Result<T, CliError>,
) -> Result<Vec<T>, CliError> {
    let invalid = |message: String| CliError::new(Exit::InvalidInput, message);
    let mut section = Vec::new();
    let mut unparsed = Vec::new();
    for _ in 0..=SECTION_LINES_MAX {
        let line = input.line().map_err(|error| invalid(error.to_string()))?;
        let is_truncated = !line.ends_with(b"\n");
        if is_truncated || trim(&line).is_empty() {
            section
                .extend(unparsed.into_iter().map(|line: Vec<u8>| parse(trim(&line))).collect::<Result<Vec<_>, _>>()?);
            // Truncated input may be half a transaction, which must never be executed.
            return if is_truncated { Err(invalid("EOF".to_owned())) } else { Ok(section) };
        }
        if interactive {
            section.push(parse(trim(&line))?);
        } else {
            unparsed.push(line);
        }
    }
    Err(invalid(format!(
        "standard input is too large: more than {SECTION_LINES_MAX} lines in one section of the transaction"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(input: &str) -> Result<TxnRequest, CliError> {
        read(&mut Input::new(input.as_bytes(), input.len()), false)
    }

    #[test]
    fn sections_end_with_empty_lines() {
        let txn = read_all("mod(\"a\") > \"0\"\n \nput a 1\nget a\n\ndel a\n\nnot read\n").unwrap();
        assert_eq!((txn.compare.len(), txn.success.len(), txn.failure.len()), (1, 2, 1));
        assert_eq!(read_all("\n\n\n").unwrap(), TxnRequest::default());
    }

    #[test]
    fn a_truncated_transaction_is_rejected() {
        for input in ["", "\n", "\n\n", "\n\nput a 1", "\nput a 1\n\nput a 2\n"] {
            assert_eq!(read_all(input), Err(CliError::new(Exit::InvalidInput, "EOF")), "{input:?}");
        }
    }
}
