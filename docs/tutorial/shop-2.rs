use raft_service::store::{self, AnyTable, Sequence, Store, StoreResult, StoreService, Table, Transaction};
use raft_service::{Error, Position, StrictJson, tokio, web};
use serde::{Deserialize, Serialize};

store::tables! {
    const PRODUCTS: Table<String, Product> = Table::new("products").correctable();
    const ORDERS: Table<u64, Order> = Table::new("orders").correctable();
    const ORDER_IDS: Sequence = Sequence::new("order_ids");
    const BY_CUSTOMER: store::Index<u64, Order, String> =
        ORDERS.index("by_customer", |_, order| order.customer.clone()).since(2);
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Product {
    price: u64,
    stock: u64,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Order {
    customer: String,
    product: String,
    quantity: u64,
    total: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Add { product: String, price: u64, stock: u64 },
    Remove { product: String },
    Buy { customer: String, product: String, quantity: u64 },
}

/// A confirmation, or the reason for a refusal.
type Output = Result<String, String>;

struct Shop;

impl Store for Shop {
    type Command = Command;
    type Output = Output;
    const TABLES: &[&dyn AnyTable] = TABLES;
    const VERSION: u32 = 2;

    fn apply(tables: &mut Transaction, _: Position, command: Command) -> StoreResult<Output> {
        match command {
            Command::Add { product, price, stock } => {
                if tables.get(PRODUCTS, &product)?.is_some() {
                    return Ok(Err(format!("we already sell {product}")));
                }
                tables.insert(PRODUCTS, &product, &Product { price, stock })?;
                Ok(Ok(format!("added {product}")))
            }
            Command::Remove { product } => {
                tables.remove(PRODUCTS, &product)?;
                Ok(Ok(format!("removed {product}")))
            }
            Command::Buy { customer, product, quantity } => buy(tables, customer, product, quantity),
        }
    }

    fn is_refusal(output: &Output) -> bool {
        output.is_err()
    }
}

fn buy(tables: &mut Transaction, customer: String, product: String, quantity: u64) -> StoreResult<Output> {
    let Some(Product { price, stock }) = tables.get(PRODUCTS, &product)? else {
        return Ok(Err(format!("we don't sell {product}")));
    };
    let id = tables.next_id(ORDER_IDS)?;
    let total = price * quantity;
    tables.create(ORDERS, &id, &Order { customer, product: product.clone(), quantity, total })?;
    if quantity > stock {
        return Ok(Err(format!("only {stock} in stock")));
    }
    tables.insert(PRODUCTS, &product, &Product { price, stock: stock - quantity })?;
    Ok(Ok(format!("order {id} costs {total}")))
}

async fn write(raft: StoreService<Shop>, StrictJson(command): StrictJson<Command>) -> Result<String, Error> {
    let output = raft.write(command).await?;
    Ok(output.map_err(Error::unprocessable)? + "\n")
}

async fn stock(raft: StoreService<Shop>, name: web::Path<String>) -> Result<Option<String>, Error> {
    let product = raft.read(move |tables| tables.get(PRODUCTS, name.as_str())).await??;
    Ok(product.map(|product| format!("{} in stock\n", product.stock)))
}

async fn orders(raft: StoreService<Shop>, customer: web::Path<String>) -> Result<String, Error> {
    let newest = move |tables: &store::View| -> StoreResult<_> {
        tables.index(BY_CUSTOMER)??.prefix(customer.as_str()).rev().page(None, 20)
    };
    let rows = raft.read(newest).await??.rows;
    Ok(rows.iter().map(|(id, order)| format!("order {id}: {} {}\n", order.quantity, order.product)).collect())
}

#[tokio::main]
async fn main() -> std::process::ExitCode {
    let raft = store::builder::<Shop>().start_or_exit().await;
    raft.serve(|app| {
        app.route("/commands", web::post().to(write));
        app.route("/stock/{name}", web::get().to(stock));
        app.route("/orders/{customer}", web::get().to(orders));
    })
    .await
}
