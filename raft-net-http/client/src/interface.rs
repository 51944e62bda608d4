//! The types of a service whose requests differ from its commands.

use std::{fmt, marker::PhantomData};

use raft_actor::{Encoding, Position, Queries, Sharded, StateMachine};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// Names the types of a service with a login, for [`connect`](crate::connect): a write request, its output,
/// a query request, and its answer. It stands in for the state machine, which the client need not know.
///
/// ```no_run
/// use raft_actor_client::{ConnectOptions, Interface, connect};
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let options = ConnectOptions::default().with_login(|| async { std::fs::read_to_string("token") });
/// let client = connect::<Interface<String, u64>>(["10.0.0.1:7001"], options).await?;
/// let count = client.write("visits".to_owned()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub struct Interface<W, O, Q = (), A = ()>(PhantomData<Types<W, O, Q, A>>);

type Types<W, O, Q, A> = fn(W, Q) -> (O, A);

/// A request that contains its routing key. [`connect_sharded`](crate::connect_sharded) needs this for the
/// requests of an [`Interface`].
pub trait RoutingKey {
    /// Returns the same key as [`Sharded`] does for the command or the query that this request becomes.
    fn routing_key(&self) -> Option<impl AsRef<[u8]>>;
}

const NOT_RUNNABLE: &str = "an `Interface` only describes a service for its clients, so no node can run it";

impl<W, O, Q, A> StateMachine for Interface<W, O, Q, A>
where
    W: PartialEq + Serialize + DeserializeOwned + Send + 'static,
    O: Serialize + DeserializeOwned + Send + 'static,
    Q: 'static,
    A: 'static,
{
    type Command = W;
    type Output = O;
    const ENCODING: Encoding = Encoding::MessagePack;

    fn apply(&mut self, _: Position, _: W) -> O {
        panic!("{NOT_RUNNABLE}")
    }
}

impl<W, O, Q, A> Queries for Interface<W, O, Q, A>
where
    Self: StateMachine,
    Q: Serialize + DeserializeOwned + Send + 'static,
    A: Serialize + DeserializeOwned + Send + 'static,
{
    type Query = Q;
    type Answer = A;

    fn answer(&self, _: Q) -> A {
        panic!("{NOT_RUNNABLE}")
    }
}

impl<W: RoutingKey + Clone, O, Q: RoutingKey + Clone, A> Sharded for Interface<W, O, Q, A>
where
    Self: Queries<Command = W, Query = Q>,
{
    fn command_key(request: &W) -> Option<impl AsRef<[u8]>> {
        request.routing_key()
    }

    fn query_key(request: &Q) -> Option<impl AsRef<[u8]>> {
        request.routing_key()
    }
}

impl<W, O, Q, A> Default for Interface<W, O, Q, A> {
    fn default() -> Self {
        Interface(PhantomData)
    }
}

impl<W, O, Q, A> PartialEq for Interface<W, O, Q, A> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<W, O, Q, A> fmt::Debug for Interface<W, O, Q, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Interface")
    }
}
