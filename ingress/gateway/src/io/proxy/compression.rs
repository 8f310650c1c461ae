//! Compresses responses with gzip. Each chunk from the task is sent to the client at once, so streaming keeps
//! working. pingora's own compression is not used, because it buffers the data until a lot has accumulated.

use std::any::Any;
use std::io::Write;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use flate2::write::GzEncoder;
use http::header::TRANSFER_ENCODING;
use http::{HeaderMap, Method, Version};
use pingora_core::modules::http::{HttpModule, HttpModuleBuilder, Module};
use pingora_core::{ErrorType, OrErr, Result};
use pingora_http::{RequestHeader, ResponseHeader};

use super::response;
use crate::core::compression;
use crate::io::body_tracker::BodyTracker;
use crate::io::memory_budget::Reservation;

/// The gzip level, from 1 to 9. Higher levels cost much more time for little gain.
const GZIP_LEVEL: u32 = 4;
/// The memory that one compressor needs, in bytes.
const COMPRESSOR_MEMORY: u64 = 384 * 1024;

pub struct Builder;

#[derive(Default)]
pub struct Compression {
    /// The request's body tracker. It must be set before the response arrives.
    pub tracker: Option<Arc<BodyTracker>>,
    accepts_gzip: bool,
    supports_chunked: bool,
    /// The compressor and its memory reservation. `None` if the response is not compressed, or has ended.
    compressor: Option<(GzEncoder<Vec<u8>>, Reservation)>,
}

impl HttpModuleBuilder for Builder {
    fn init(&self) -> Module {
        Box::new(Compression::default())
    }
}

impl Compression {
    /// Compresses a chunk. Returns `None` if the response is not being compressed.
    fn compress(&mut self, chunk: &[u8], is_end: bool) -> Result<Option<Bytes>> {
        let (Some((compressor, _)), Some(tracker)) = (&mut self.compressor, &self.tracker) else {
            return Ok(None);
        };
        let done = compressor.write_all(chunk).and_then(|()| match is_end {
            true => compressor.try_finish(),
            false => compressor.flush(),
        });
        done.or_err(ErrorType::InternalError, "compressing a response")?;
        let compressed = tracker.track(std::mem::take(compressor.get_mut()).into());
        if is_end {
            self.compressor = None;
        }
        Ok(Some(compressed))
    }
}

#[async_trait]
impl HttpModule for Compression {
    async fn request_header_filter(&mut self, request: &mut RequestHeader) -> Result<()> {
        // Do not compress for HTTP/1.0. A compressed response has no known length, and HTTP/1.0 can end such
        // a response only by closing the connection.
        self.accepts_gzip = compression::accepts_gzip(&request.headers)
            && request.method != Method::HEAD
            && request.version != Version::HTTP_10;
        self.supports_chunked = request.version == Version::HTTP_11;
        Ok(())
    }

    async fn response_header_filter(&mut self, head: &mut ResponseHeader, is_end: bool) -> Result<()> {
        if !compression::should_compress(head.status, &head.headers) {
            return Ok(());
        }
        let tracker = self.tracker.as_ref().filter(|_| self.accepts_gzip && !is_end);
        let edits = compression::edits(&head.headers, tracker.is_some());
        response::edit(head, &edits)?;
        if let Some(tracker) = tracker {
            if self.supports_chunked {
                head.insert_header(TRANSFER_ENCODING, "chunked")?;
            }
            let compressor = GzEncoder::new(Vec::new(), flate2::Compression::new(GZIP_LEVEL));
            self.compressor = Some((compressor, tracker.account.reserve(COMPRESSOR_MEMORY)));
        }
        Ok(())
    }

    fn response_body_filter(&mut self, body: &mut Option<Bytes>, is_end: bool) -> Result<()> {
        if let Some(compressed) = self.compress(body.as_deref().unwrap_or_default(), is_end)? {
            *body = Some(compressed);
        }
        Ok(())
    }

    /// Finishes the compressed body when trailers arrive. pingora sends the returned bytes instead of the
    /// trailers.
    fn response_trailer_filter(&mut self, _: &mut Option<Box<HeaderMap>>) -> Result<Option<Bytes>> {
        self.compress(&[], true)
    }

    fn response_done_filter(&mut self) -> Result<Option<Bytes>> {
        self.compress(&[], true)
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }
}
