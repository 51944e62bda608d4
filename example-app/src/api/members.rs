//! The routes under `/v3/cluster/member/`, and the route that transfers leadership.
//!
//! etcd generates the id of a new member. Here, the id is also stored in the node's directory, so a request
//! may set it (`ID`). By default, it is the highest id of all members plus 1. Start the new node with this id
//! and with `--join`.
//!
//! A new node gets a vote only after it has caught up. If it is added as a voter, it starts as a learner and
//! is promoted automatically.

use std::collections::BTreeMap;

use actix_web::web;
use raft_actor::{
    error::ReadError,
    membership::{MembershipChange, TransferError},
    state_machine::BatchStateMachine,
    status::Status,
    types::NodeId,
};
use raft_actor_admin::{Admin, ClientAddress};
use raft_actor_client::{Address, ParseError};
use raft_net_http::settings::Settings;
use serde::Deserialize;
use serde_json::json;

use super::{Answer, Api, body::Body, error::ApiError, response::without_defaults};
use crate::store::json as scalars;

/// The fields of all requests in this file.
#[derive(Default, Deserialize)]
#[serde(default)]
struct MemberBody {
    #[serde(rename = "ID", deserialize_with = "scalars::number")]
    id: i64,
    #[serde(rename = "peerURLs", alias = "peer_urls", deserialize_with = "scalars::nullable")]
    peer_urls: Vec<String>,
    #[serde(rename = "isLearner", alias = "is_learner", deserialize_with = "scalars::nullable")]
    is_learner: bool,
    /// Whether the node is a witness. etcd does not have this field.
    #[serde(rename = "isWitness", alias = "is_witness", deserialize_with = "scalars::nullable")]
    is_witness: bool,
    #[serde(deserialize_with = "scalars::nullable")]
    linearizable: bool,
    /// The new leader. 0 selects the most up-to-date node, which etcd does not support.
    #[serde(rename = "targetID", alias = "target_id", deserialize_with = "scalars::number")]
    target: i64,
}

impl MemberBody {
    fn node(&self) -> Result<NodeId, ApiError> {
        u64::try_from(self.id).map(NodeId).map_err(|_| ApiError::member_not_found())
    }

    /// Returns the only address. An etcd member can have several addresses, but a member here has one.
    fn address<S: BatchStateMachine>(&self, api: &Api<S>) -> Result<Address, ApiError> {
        let [url] = &self.peer_urls[..] else { return Err(ApiError::bad_member_urls()) };
        // Clients of etcd compare the text of this error, so it can't name the cause.
        api.member_address(url).map_err(|_| ApiError::bad_member_urls())
    }
}

fn is_same(stored: &str, address: &Address) -> bool {
    Address::parse(stored).is_ok_and(|stored| stored.is_same(address))
}

pub(super) async fn list<S: BatchStateMachine>(api: web::Data<Api<S>>, body: Body) -> Answer {
    // By default, clients can find the other nodes even while there is no leader.
    if body.decode::<MemberBody>()?.linearizable {
        api.barrier().await?;
    }
    api.answer_members(None).await
}

pub(super) async fn add<S: BatchStateMachine>(api: web::Data<Api<S>>, body: Body) -> Answer {
    let request: MemberBody = body.decode()?;
    let address = request.address(&api)?;
    let members = peer_addresses(&api.members_now().await?);
    if members.values().any(|taken| is_same(taken, &address)) {
        return Err(ApiError::peer_urls_exist());
    }
    let node = match request.node()? {
        NodeId(0) => NodeId(members.keys().last().map_or(1, |last| last.0.saturating_add(1))),
        node => node,
    };
    let change = MembershipChange::new();
    let change = match request.is_witness {
        true => change.add_witness(node, address.to_string()),
        false => change.add_learner(node, address.to_string()),
    };
    api.node
        .change_membership(if request.is_learner { change } else { change.promote_when_ready(node) })
        .await?;
    api.answer_change(Some(node)).await
}

pub(super) async fn promote<S: BatchStateMachine>(api: web::Data<Api<S>>, body: Body) -> Answer {
    let node = body.decode::<MemberBody>()?.node()?;
    if api.members_now().await?.membership.voters().contains(&node) {
        return Err(ApiError::not_a_learner());
    }
    api.node.change_membership(MembershipChange::new().promote(node)).await?;
    api.answer_change(None).await
}

pub(super) async fn remove<S: BatchStateMachine>(api: web::Data<Api<S>>, body: Body) -> Answer {
    let node = body.decode::<MemberBody>()?.node()?;
    api.node.change_membership(MembershipChange::new().remove(node)).await?;
    api.answer_change(None).await
}

pub(super) async fn update<S: BatchStateMachine>(api: web::Data<Api<S>>, body: Body) -> Answer {
    let request: MemberBody = body.decode()?;
    let (node, address) = (request.node()?, request.address(&api)?);
    let members = peer_addresses(&api.members_now().await?);
    if members.iter().any(|(member, taken)| is_same(taken, &address) && *member != node) {
        return Err(ApiError::peer_urls_exist());
    }
    api.node.change_membership(MembershipChange::new().set_address(node, address.to_string())).await?;
    api.answer_change(None).await
}

/// Only the leader can do this, as in etcd.
pub(super) async fn transfer_leadership<S: BatchStateMachine>(api: web::Data<Api<S>>, body: Body) -> Answer {
    let target = u64::try_from(body.decode::<MemberBody>()?.target);
    let target = target.map_err(|_| ApiError::invalid("etcdserver: targetID must not be negative"))?;
    match api.node.transfer_leadership((target > 0).then_some(NodeId(target))).await {
        Ok(_) | Err(TransferError::AlreadyLeader(_)) => {
            let summary = api.summary().await.map_err(ApiError::maybe_done)?;
            Ok(api.answer(summary.revision, json!({})))
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the peer address that is in use for each member.
fn peer_addresses(status: &Status) -> BTreeMap<NodeId, String> {
    let in_use = |(node, listed)| (node, status.addresses.get(&node).cloned().unwrap_or(listed));
    status.membership.addresses().into_iter().map(in_use).collect()
}

impl<S: BatchStateMachine> Api<S> {
    fn member_address(&self, text: &str) -> Result<Address, ParseError> {
        Address::parse(text)?.with_certificates(self.scheme == "https")?.for_member()
    }

    /// Lets each member report its own address for `clientURLs`. Without this call, a member that is missing
    /// in the `client_addresses` of [`Api::new`] must serve clients at its peer address.
    pub fn discover_client_addresses(&self, admin: &Admin, settings: &Settings) {
        let separate = settings.peer_address.as_ref().map(|_| &settings.address);
        let own = settings.client_addresses.get(&settings.node_id).or(separate);
        let own = own.cloned().map_or(ClientAddress::SameAsPeer, ClientAddress::At);
        self.discovery.get_or_init(|| admin.clone().with_client_address(own));
    }

    async fn client_addresses(&self, peers: &BTreeMap<NodeId, String>) -> BTreeMap<NodeId, String> {
        let mut known = self.client_addresses.clone();
        if let Some(admin) = self.discovery.get() {
            known.extend(admin.client_addresses(peers).await);
            if known.iter().any(|(node, address)| peers.get(node) != Some(address)) {
                return known;
            }
        }
        // No node is known to have two ports. Clients of such clusters expect an address for every member,
        // even if it is down or runs an older release.
        peers.clone().into_iter().chain(known).collect()
    }

    /// Waits until this node has applied all membership changes acknowledged before this call. Then returns
    /// its status. If this node is not a member, it cannot get newer information, so this method returns the
    /// current status at once.
    async fn members_now(&self) -> Result<Status, ApiError> {
        let status = self.node.status().await;
        if !status.membership.contains(status.id) {
            return Ok(status);
        }
        self.barrier().await?;
        Ok(self.node.status().await)
    }

    async fn answer_change(&self, added: Option<NodeId>) -> Answer {
        // The change has succeeded. If this node cannot catch up, it returns the members that it knows.
        let _ = self.members_now().await;
        self.answer_members(added).await.map_err(ApiError::maybe_done)
    }

    async fn answer_members(&self, added: Option<NodeId>) -> Answer {
        let mut status = self.node.status().await;
        // Until the first change, the settings alone decide, so the node knows its address.
        if let Some(admin) = self.discovery.get().filter(|_| status.membership.is_changed())
            && let Some(own) = admin.own_peer_address(&status).await
        {
            status.addresses.insert(status.id, own);
        }
        let (members, peers) = (&status.membership, peer_addresses(&status));
        let clients = self.client_addresses(&peers).await;
        let urls = |address: &String| [format!("{}://{address}", self.scheme)];
        let member = |node: NodeId| {
            without_defaults(json!({
                "ID": node.0.to_string(),
                "name": format!("node{node}"),
                "peerURLs": peers.get(&node).map(urls),
                "clientURLs": clients.get(&node).filter(|_| !members.is_witness(node)).map(urls),
                "isLearner": members.learners().contains(&node),
                "isWitness": members.is_witness(node),
                "priority": members.priorities().get(&node),
            }))
        };
        let all: Vec<_> = members.nodes().map(member).collect();
        // The members are known even if the store is unreadable.
        let revision = match self.summary_in_time().await {
            Err(ReadError::Unreachable { .. } | ReadError::TimedOut) => 0,
            summary => summary?.revision,
        };
        Ok(self.answer(revision, json!({ "member": added.map(member), "members": all })))
    }
}
