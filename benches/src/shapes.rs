//! Commands and answers as services have them: text, bytes and records.

use paxos::typed::TypedStateMachine;
use serde::{Deserialize, Serialize};

#[derive(Clone, Serialize, Deserialize)]
pub enum Shape {
    Text {
        key: String,
        value: String,
    },
    Numbers {
        key: String,
        value: Vec<u8>,
    },
    Bytes {
        key: String,
        #[serde(with = "serde_bytes")]
        value: Vec<u8>,
    },
    Order {
        customer: String,
        lines: Vec<Line>,
    },
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Line {
    article_id: u64,
    description: String,
    quantity: u32,
    unit_price: f64,
    is_discounted: bool,
}

const KEY: &str = "customers/4711";

impl Shape {
    pub fn text(length: usize) -> Self {
        Self::Text { key: KEY.into(), value: "v".repeat(length) }
    }

    pub fn numbers(length: usize) -> Self {
        Self::Numbers { key: KEY.into(), value: random_bytes(length) }
    }

    pub fn bytes(length: usize) -> Self {
        Self::Bytes { key: KEY.into(), value: random_bytes(length) }
    }

    pub fn order() -> Self {
        let line = |article_id| Line {
            article_id,
            description: "wood screw, 40 mm".into(),
            quantity: 12,
            unit_price: 0.35,
            is_discounted: false,
        };
        Self::Order { customer: KEY.into(), lines: (700_000..700_010).map(line).collect() }
    }
}

/// The worst case for a `Vec<u8>`, whose elements take one or two bytes.
fn random_bytes(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    fastrand::Rng::with_seed(0).fill(&mut bytes);
    bytes
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Register(Option<Shape>);

impl TypedStateMachine for Register {
    type Command = Shape;
    type Reply = ();
    type Query = ();
    type Answer = Self;

    fn apply(&mut self, shape: Shape) {
        self.0 = Some(shape);
    }

    fn query(&self, (): ()) -> Self {
        self.clone()
    }
}
