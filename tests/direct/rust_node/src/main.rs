//! A node of iroh-gossip on loopback, for tests: `gossip-node TICKET`.
//!
//! It joins the peers of the ticket and says each line of its input. It prints `ticket T` once, which names the node
//! itself, and then `up ID`, `down ID`, `heard TEXT` and `lagged`. It ends with its input.

use std::error::Error;

use data_encoding::BASE32_NOPAD;
use iroh::{Endpoint, EndpointAddr, RelayMode, endpoint::presets, protocol::Router};
use iroh::address_lookup::memory::MemoryLookup;
use iroh_gossip::{ALPN, Gossip, TopicId, api::Event};
use n0_future::StreamExt;
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let given = std::env::args().nth(1).ok_or("usage: gossip-node TICKET")?.to_uppercase();
    let (topic, peers): (TopicId, Vec<EndpointAddr>) = postcard::from_bytes(&BASE32_NOPAD.decode(given.as_bytes())?)?;
    let first_contacts = peers.iter().map(|peer| peer.id).collect();

    let socket = Endpoint::builder(presets::Minimal)
        .relay_mode(RelayMode::Disabled)
        .address_lookup(MemoryLookup::from_endpoint_info(peers))
        .clear_ip_transports()
        .bind_addr("127.0.0.1:0")?
        .bind()
        .await?;
    let swarm = Gossip::builder().spawn(socket.clone());
    let accepting = Router::builder(socket.clone()).accept(ALPN, swarm.clone()).spawn();
    let (mouth, mut ears) = swarm.subscribe(topic, first_contacts).await?.split();
    let own = postcard::to_stdvec(&(topic, vec![socket.addr()]))?;
    println!("ticket {}", BASE32_NOPAD.encode(&own).to_lowercase());

    tokio::spawn(async move {
        while let Some(Ok(happened)) = ears.next().await {
            match happened {
                Event::NeighborUp(id) => println!("up {id}"),
                Event::NeighborDown(id) => println!("down {id}"),
                Event::Received(message) => println!("heard {}", String::from_utf8_lossy(&message.content)),
                Event::Lagged => println!("lagged"),
            }
        }
    });
    let mut input = BufReader::new(stdin()).lines();
    while let Some(line) = input.next_line().await? {
        mouth.broadcast(line.into()).await?;
    }
    Ok(accepting.shutdown().await?)
}
