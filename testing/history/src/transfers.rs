//! Checks operations on several keys for strict serializability: transfers between accounts, and reads of them.
//!
//! An account is a string to which each transfer appends a posting with its id. So a read shows the order of all earlier
//! transfers on that account, and the check needs no search. The history is strictly serializable if these orders and real
//! time form no cycle (Kingsbury & Alvaro, *Elle*, 2020).

use std::collections::{BTreeMap, BTreeSet};

/// The outcome of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was acknowledged at this time.
    Done(u64),
    /// It certainly had no effect.
    Refused,
    /// It may take effect at any time after its invocation, or never.
    Unknown,
}

/// An operation that appends one posting to each of its accounts.
#[derive(Clone, Debug)]
pub struct Transfer {
    /// Distinct accounts.
    pub accounts: Vec<String>,
    /// The time of its invocation.
    pub invoked: u64,
    /// The outcome that its client saw.
    pub outcome: Outcome,
    /// A transfer that was sent before it in one pipeline.
    pub follows: Option<u64>,
}

#[derive(Debug)]
struct Read {
    invoked: u64,
    returned: u64,
    /// How many postings it saw in each account.
    lengths: Vec<(String, usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Node<'a> {
    Transfer(u64),
    Read(usize),
    /// A graph node that follows all postings that any read has seen in this account.
    End(&'a str),
    Time(u64),
}

/// An observation that no serial order of the operations explains.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Anomaly {
    /// An account holds bytes that are not postings.
    #[error("{0} holds {text}", text = .1.escape_ascii())]
    Garbled(String, Vec<u8>),
    /// Two reads of an account show different transfers at the same position.
    #[error("reads of {0} have seen transfer {1} and transfer {2} in one place")]
    Forked(String, u64, u64),
    /// A read of all accounts does not sum to zero.
    #[error("a read at {invoked} to {returned} has seen half of a transfer: the sum is {sum}")]
    Torn {
        /// When the read began.
        invoked: u64,
        /// When the read ended.
        returned: u64,
        /// The sum of its postings.
        sum: i64,
    },
    /// An account holds a transfer that cannot have taken effect.
    #[error("{0} holds transfer {1}, which was refused or never sent")]
    Unsent(String, u64),
    /// An account holds a transfer twice.
    #[error("{0} holds transfer {1} twice")]
    Twice(String, u64),
    /// The order of the operations has a cycle. These are descriptions of its first operations.
    #[error("each of these must precede the next, and the last the first:\n  {}", .0.join("\n  "))]
    Cycle(Vec<String>),
}

/// The text that a transfer appends to an account, padded to `bytes`.
pub fn posting(id: u64, amount: i64, bytes: usize) -> String {
    format!("{:.<bytes$};", format!("{id}:{amount}:"))
}

fn postings(text: &[u8]) -> Option<Vec<(u64, i64)>> {
    let one = |posting: &str| {
        let mut fields = posting.split(':');
        Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
    };
    std::str::from_utf8(text).ok()?.split_terminator(';').map(one).collect()
}

/// The transfers and reads of all clients.
#[derive(Debug, Default)]
pub struct Bank {
    transfers: BTreeMap<u64, Transfer>,
    reads: Vec<Read>,
    /// The longest sequence of transfers that a read has seen in each account.
    orders: BTreeMap<String, Vec<u64>>,
    violation: Option<Anomaly>,
}

impl Bank {
    /// Records a transfer under a unique id, or replaces its record.
    pub fn transfer(&mut self, id: u64, transfer: Transfer) {
        self.transfers.insert(id, transfer);
    }

    /// Records an atomic read of some accounts. `is_closed` means that no transfer crosses between
    /// these accounts and others.
    pub fn read(
        &mut self,
        (invoked, returned): (u64, u64),
        accounts: &[(String, Vec<u8>)],
        is_closed: bool,
    ) {
        let (mut lengths, mut sum) = (vec![], 0);
        for (account, text) in accounts {
            let Some(postings) = postings(text) else {
                return self.accuse(Anomaly::Garbled(account.clone(), text.clone()));
            };
            sum += postings.iter().map(|(_, amount)| amount).sum::<i64>();
            let order = self.orders.entry(account.clone()).or_default();
            if let Some((one, (other, _))) =
                order.iter().zip(&postings).find(|(id, posting)| **id != posting.0)
            {
                let anomaly = Anomaly::Forked(account.clone(), *one, *other);
                return self.accuse(anomaly);
            }
            order.extend(postings.iter().skip(order.len()).map(|(id, _)| id));
            lengths.push((account.clone(), postings.len()));
        }
        if is_closed && sum != 0 {
            self.accuse(Anomaly::Torn { invoked, returned, sum });
        }
        self.reads.push(Read { invoked, returned, lengths });
    }

    fn accuse(&mut self, anomaly: Anomaly) {
        self.violation.get_or_insert(anomaly);
    }

    /// The numbers of acknowledged transfers and of reads.
    pub fn counts(&self) -> (usize, usize) {
        let done =
            self.transfers.values().filter(|transfer| matches!(transfer.outcome, Outcome::Done(_)));
        (done.count(), self.reads.len())
    }

    /// Checks the history.
    ///
    /// # Errors
    /// No serial order explains the history.
    pub fn check(&self) -> Result<(), Anomaly> {
        let mut edges = self.violation.clone().map_or_else(|| self.dependencies(), Err)?;
        edges.extend(self.real_time());
        let Some(cycle) = cycle(&edges) else { return Ok(()) };
        let shown = |node: &Node<'_>| match *node {
            Node::Transfer(id) => Some(format!("transfer {id} {:?}", self.transfers[&id])),
            Node::Read(at) => Some(format!("{:?}", self.reads[at])),
            Node::End(_) | Node::Time(_) => None,
        };
        Err(Anomaly::Cycle(cycle.iter().filter_map(shown).take(12).collect()))
    }

    /// The pairs of operations whose order the accounts show.
    fn dependencies(&self) -> Result<Vec<(Node<'_>, Node<'_>)>, Anomaly> {
        let (mut edges, mut posted) = (vec![], BTreeSet::new());
        for (account, order) in &self.orders {
            for id in order {
                let transfer =
                    self.transfers.get(id).filter(|transfer| transfer.accounts.contains(account));
                if transfer.is_none_or(|transfer| transfer.outcome == Outcome::Refused) {
                    return Err(Anomaly::Unsent(account.clone(), *id));
                }
                if !posted.insert((*id, account.as_str())) {
                    return Err(Anomaly::Twice(account.clone(), *id));
                }
            }
            edges.extend(
                (1..=order.len()).map(|at| (Node::Transfer(order[at - 1]), self.at(account, at))),
            );
        }
        for (number, read) in self.reads.iter().enumerate() {
            for (account, length) in &read.lengths {
                edges.extend(
                    length.checked_sub(1).map(|last| (self.at(account, last), Node::Read(number))),
                );
                edges.push((Node::Read(number), self.at(account, *length)));
            }
        }
        let has_effect = |id: &u64| {
            let is_posted = |account: &String| posted.contains(&(*id, account.as_str()));
            self.transfers.get(id).is_some_and(|transfer| {
                matches!(transfer.outcome, Outcome::Done(_))
                    || transfer.accounts.iter().any(is_posted)
            })
        };
        for (id, transfer) in self.transfers.iter().filter(|(id, _)| has_effect(id)) {
            let unseen = transfer
                .accounts
                .iter()
                .filter(|account| !posted.contains(&(*id, account.as_str())));
            edges.extend(unseen.map(|account| (Node::End(account), Node::Transfer(*id))));
            let before = transfer.follows.filter(has_effect);
            edges.extend(before.map(|before| (Node::Transfer(before), Node::Transfer(*id))));
        }
        Ok(edges)
    }

    /// The transfer at this position of an account, or the account's end.
    fn at<'a>(&self, account: &'a str, position: usize) -> Node<'a> {
        self.orders[account].get(position).map_or(Node::End(account), |id| Node::Transfer(*id))
    }

    /// Returns the edges for real-time order, through a chain of timestamps. A response precedes
    /// only strictly later invocations.
    fn real_time(&self) -> Vec<(Node<'_>, Node<'_>)> {
        let transfers = self.transfers.iter().map(|(id, transfer)| match transfer.outcome {
            Outcome::Done(at) => (Node::Transfer(*id), transfer.invoked, at),
            Outcome::Refused | Outcome::Unknown => {
                (Node::Transfer(*id), transfer.invoked, u64::MAX)
            }
        });
        let reads = self
            .reads
            .iter()
            .enumerate()
            .map(|(at, read)| (Node::Read(at), read.invoked, read.returned));
        let (mut edges, mut moments) = (vec![], BTreeSet::new());
        for (node, invoked, returned) in transfers.chain(reads) {
            let after = returned.saturating_add(1);
            moments.extend([invoked, after]);
            edges.extend([(Node::Time(invoked), node), (node, Node::Time(after))]);
        }
        let pairs = moments.iter().zip(moments.iter().skip(1));
        edges.extend(pairs.map(|(earlier, later)| (Node::Time(*earlier), Node::Time(*later))));
        edges
    }
}

/// Returns the nodes of a cycle in their order, if there is one.
fn cycle<N: Copy + Ord>(edges: &[(N, N)]) -> Option<Vec<N>> {
    let (mut successors, mut open) = (BTreeMap::<N, Vec<N>>::new(), BTreeMap::<N, usize>::new());
    for (from, to) in edges {
        successors.entry(*from).or_default().push(*to);
        *open.entry(*to).or_default() += 1;
    }
    let mut free: Vec<N> =
        successors.keys().copied().filter(|node| !open.contains_key(node)).collect();
    while let Some(node) = free.pop() {
        for next in successors.remove(&node).into_iter().flatten() {
            let left = open.entry(next).or_default();
            *left -= 1;
            free.extend((*left == 0).then_some(next));
        }
    }
    // Every remaining node has a remaining predecessor, so walking backwards must reach a cycle.
    let left = edges.iter().filter(|(from, _)| successors.contains_key(from));
    let predecessors: BTreeMap<N, N> = left.map(|(from, to)| (*to, *from)).collect();
    let (mut node, mut walk, mut places) = (*successors.keys().next()?, vec![], BTreeMap::new());
    while !places.contains_key(&node) {
        places.insert(node, walk.len());
        walk.push(node);
        node = predecessors[&node];
    }
    Some(walk.drain(places[&node]..).rev().collect())
}
