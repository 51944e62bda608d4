//! Checks the [hash chain](crate::app::chain) of a store, after the last write.

use serde_json::{Value, json};

use crate::{
    Result,
    app::{
        CHAIN_KEY,
        chain::{Head, Link, verify},
    },
    cluster::NODES,
    torture::Torture,
};

impl Torture {
    /// Each replica, and the export of the replayed archive, must have one link for each increment.
    pub(crate) fn check_chain(&mut self, export: &str) -> Result {
        let increments: u64 = self.load.ledger().counters.values().map(|it| it.sent).sum();
        let rows = export.lines().filter(|line| line.contains(r#""table":"chain""#));
        let links: Vec<(u64, Link)> = rows.map(link).collect::<Result<_>>()?;
        let head: Head = verify(links).map_err(|problem| format!("chain: in the archive, {problem}"))?;
        if head.length != increments {
            return Err(format!("chain: the archive has {head:?} after {increments} increments").into());
        }
        for node in 1..=NODES {
            match self.wait("chain: a replica", |it| it.own_head(node, increments))? {
                Ok(own) if own == head => {}
                own => return Err(format!("chain: node {node} has {own:?}, and the archive {head:?}").into()),
            }
        }
        println!("the chain has {increments} links");
        Ok(())
    }

    /// The outer error says that the node is behind, and the inner one that its chain is broken.
    fn own_head(&self, node: usize, length: u64) -> Result<std::result::Result<Head, String>> {
        let local = [("raft-consistency", "local".to_owned())];
        match serde_json::from_value(self.post_once(node, "query", &local, &json!(CHAIN_KEY))?)? {
            Ok::<Head, String>(head) if head.length < length => {
                Err(format!("node {node} has only {head:?}").into())
            }
            own => Ok(own),
        }
    }
}

fn link(line: &str) -> Result<(u64, Link)> {
    let mut row: Value = serde_json::from_str(line)?;
    Ok((serde_json::from_value(row["key"].take())?, serde_json::from_value(row["value"].take())?))
}
