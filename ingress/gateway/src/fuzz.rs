//! Fuzzes the gateway: the labels of services (`fuzz/labels.rs`), HTTP/1 requests (`fuzz/requests.rs`), and
//! the HTTP/2 frames that the gateway rewrites before they are parsed (`fuzz/frames.rs`).

mod frames;
mod labels;
mod pipeline;
mod requests;
