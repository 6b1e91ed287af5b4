//! The gateway's handlers, by subject. They perform the effects that the owners of its state return.

mod blocked;
mod calls;
mod changes;
mod client_calls;
mod news;
mod subscribers;
mod users;
