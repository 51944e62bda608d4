//! A whole read and a whole write of the booking service through HTTP, summed over the three nodes.

use std::{io, path::Path, thread};

use serde_json::json;

use super::{SETTINGS, command, per_request};
use crate::{Result, commands::bookings, http::Http, table::Figures};

const CONNECTIONS: u32 = 16;

/// Each of them has more than a page of bookings.
const CUSTOMERS: u32 = 100;
const FILL: u32 = 40 * CUSTOMERS;

const REQUESTS: u32 = 64 * CONNECTIONS;

/// Sends the request with this number.
type Request = fn(&Http, u32) -> Result;

pub(super) fn count(executable: &Path, profiles: &Path) -> Result<Figures> {
    let cluster = bookings::start(&executable.canonicalize()?, SETTINGS)?;
    let (leader, processes) = (cluster.http(cluster.leader()?), cluster.process_ids());
    send(&leader, write, 0, FILL)?;
    command(&processes, "instrumentation on")?;
    let mut figures = Figures::new();
    for (name, request) in [("read", read as Request), ("write", write)] {
        // callgrind translates all code again.
        send(&leader, request, FILL, 4 * CONNECTIONS)?;
        command(&processes, "zero")?;
        send(&leader, request, 2 * FILL, REQUESTS)?;
        command(&processes, "dump")?;
        let (instructions, allocations) = per_request(&processes, profiles, REQUESTS)?;
        figures.push((format!("Instructions of a {name}"), instructions));
        figures.push((format!("Allocations of a {name}"), allocations));
    }
    command(&processes, "instrumentation off").map(|()| figures)
}

fn send(leader: &Http, request: Request, first: u32, count: u32) -> Result {
    thread::scope(|scope| {
        let callers = Vec::from_iter((0..CONNECTIONS).map(|caller| {
            // An agent keeps only a few idle connections.
            let own = Http { agent: crate::http::agent(crate::load::TIMEOUT), ..leader.clone() };
            let mut numbers = (first + caller..first + count).step_by(CONNECTIONS as usize);
            scope.spawn(move || numbers.try_for_each(|number| request(&own, number)))
        }));
        callers.into_iter().try_for_each(|caller| caller.join().expect("no request panics"))
    })
}

fn login(number: u32) -> String {
    format!("Bearer t{}", number % CUSTOMERS + 1)
}

fn read(leader: &Http, number: u32) -> Result {
    let request = leader.agent.get(leader.url("/me/bookings")).header("authorization", login(number));
    Ok(io::copy(&mut request.call()?.into_body().into_reader(), &mut io::sink()).map(drop)?)
}

fn write(leader: &Http, number: u32) -> Result {
    let mut random = fastrand::Rng::with_seed(number.into());
    let (room, key) = (format!("r{}", random.u32(..10_000)), format!("{:032x}", random.u128(..)));
    let request = leader.agent.post(leader.url("/bookings")).header("authorization", login(number));
    let hold = json!({"room": room, "from": number, "to": number + 1, "hold_seconds": 3600});
    Ok(request.header("idempotency-key", key).send_json(hold)?.body_mut().read_to_vec().map(drop)?)
}
