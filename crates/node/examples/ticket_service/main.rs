//! A service that hands out ticket numbers, each exactly once, from a database inside its own processes.
//!
//! [`instance`] is the service. [`drill`] grows it from one process to three, kills each, takes one's disk away, and
//! checks the tickets. Given a number of minutes, it then checks that disk and memory stay flat for that long.
//!
//! ```text
//! cargo run -p quorate-node --example ticket_service
//! cargo run -p quorate-node --example ticket_service -- 20
//! ```

mod drill;
mod instance;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> Result {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => drill::run(0),
        [minutes] => drill::run(minutes.parse()?),
        [name, url, peers @ ..] => instance::run(name, url, peers),
    }
}
