//! Finds, tags, exports, imports and removes the local images in this node's Docker Engine. Sets the timeouts
//! of a transfer. A *reference* is the name under which nodes store an image, `skep.local/NAME:DIGEST`
//! ([`LocalImage::reference`]).

use std::fmt::Display;
use std::io::{self, BufWriter, Read, Write};
use std::path::PathBuf;
use std::time::Duration;

use bytes::{Buf, Bytes};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, Response, StatusCode};
use serde_json::{Value, json};
use skep_common::blocking::blocking;
use skep_common::chain;
use skep_common::http::send_request;
use skep_manager::ByteStream;
use skep_model::LocalImage;
use skep_orchestrator::local_image::{PREFIX, digest_of};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::engine::{Engine, read, read_from_node};
use super::image_archive::rewrite;
use crate::core::local_image_digest::ImageConfig;
use crate::core::query::encode;
use crate::daemon::ApiError;
use crate::response::{Body, BoxError, api_error, channel_body, empty_body, unavailable};

/// The idle timeout of a transfer. It is long, because Docker's classic image store copies the image to a
/// temporary directory before it sends the first byte. Keepalives detect a dead node much sooner.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3600);
/// The max length of another node's error message, which becomes part of a task's status.
const MAX_MESSAGE_CHARS: usize = 400;
const CHUNK_SIZE: usize = 64 << 10;
const QUEUED_CHUNKS: usize = 8;

/// The local images of one Engine. Each error has a message for users.
#[derive(Clone)]
pub struct ImageStore {
    engine: Engine,
}

impl From<&Engine> for ImageStore {
    fn from(engine: &Engine) -> ImageStore {
        let engine = engine.clone();
        ImageStore { engine }
    }
}

impl ImageStore {
    pub fn new(engine_socket: PathBuf) -> ImageStore {
        ImageStore::from(&Engine::new(engine_socket))
    }

    /// Sends a request to the Engine. Returns `None` for status 404, and `null` for an empty body.
    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Option<Value>, ApiError> {
        let (status, bytes) = self.engine.request(method, path, body).await?;
        match status {
            StatusCode::NOT_FOUND => Ok(None),
            _ if status.is_success() => Ok(Some(serde_json::from_slice(&bytes).unwrap_or_default())),
            _ => Err(refusal(status, &bytes)),
        }
    }

    /// Inspects an image. `name` must be a valid image name.
    pub(crate) async fn inspect(&self, name: &str) -> Result<Option<Value>, ApiError> {
        self.call(Method::GET, &format!("/images/{name}/json"), None)
            .await
    }

    /// Returns whether this node has the image `reference`. If the same content exists under `tag`, tags that
    /// image as `reference` and returns true.
    pub async fn adopt(&self, reference: &str, tag: &str) -> Result<bool, ApiError> {
        if self.inspect(reference).await?.is_some() {
            return Ok(true);
        }
        match self.inspect(tag).await? {
            Some(image)
                if digest_of(reference) == Some(ImageConfig::from_inspect(&image).digest().as_str()) =>
            {
                self.tag(image["Id"].as_str().unwrap_or_default(), reference)
                    .await
            }
            _ => Ok(false),
        }
    }

    /// Gives the image `id` the name `NAME:TAG`. Returns false if there is no such image.
    pub(crate) async fn tag(&self, id: &str, name: &str) -> Result<bool, ApiError> {
        let (name, tag) = name.rsplit_once(':').unwrap_or_default();
        let path = format!("/images/{id}/tag?repo={}&tag={}", encode(name), encode(tag));
        Ok(self.call(Method::POST, &path, None).await?.is_some())
    }

    /// Lists the reference and the id of each local image.
    pub async fn list(&self) -> Result<Vec<(String, String)>, ApiError> {
        let mut tags = self.tags().await?;
        tags.retain(|(tag, _)| tag.starts_with(PREFIX));
        Ok(tags)
    }

    /// Lists all tags of the local images, including the user's, each with its image's id.
    pub(crate) async fn tags(&self) -> Result<Vec<(String, String)>, ApiError> {
        // With a filter, the Engine would list only the tags that match.
        let images = self.call(Method::GET, "/images/json", None).await?;
        let mut found = Vec::new();
        for image in images.iter().filter_map(Value::as_array).flatten() {
            let id = image["Id"].as_str().unwrap_or_default();
            let tags = image["RepoTags"].as_array().into_iter().flatten();
            let tags = tags.filter_map(Value::as_str);
            if tags.clone().any(|tag| tag.starts_with(PREFIX)) {
                found.extend(tags.map(|tag| (tag.to_string(), id.to_string())));
            }
        }
        Ok(found)
    }

    /// Removes the tag `reference`, and also the image if it has no other tag. Fails with 409 while a
    /// container uses the image.
    pub async fn remove(&self, reference: &str) -> Result<(), ApiError> {
        self.call(Method::DELETE, &format!("/images/{reference}"), None)
            .await
            .map(drop)
    }

    /// Returns the id of a running or stopped container that uses the image `id`.
    pub(crate) async fn container_of(&self, id: &str) -> Result<Option<String>, ApiError> {
        let listed = self.call(Method::GET, "/containers/json?all=1", None).await?;
        let mut containers = listed.iter().filter_map(Value::as_array).flatten();
        let found = containers.find(|container| container["ImageID"] == id);
        Ok(found.and_then(|container| Some(container["Id"].as_str()?.to_string())))
    }

    /// Protects the image from pruning, by creating a container that uses the image but never runs. Returns
    /// the container's id.
    pub(crate) async fn hold(&self, reference: &str) -> Result<Option<String>, ApiError> {
        let body =
            json!({"Image": reference, "Entrypoint": ["/none"], "HostConfig": {"NetworkMode": "none"}});
        let created = self.call(Method::POST, "/containers/create", Some(&body)).await?;
        Ok(created.and_then(|created| Some(created["Id"].as_str()?.to_string())))
    }

    /// Removes a container that [`Self::hold`] has created.
    pub(crate) async fn release(&self, id: &str) -> Result<(), ApiError> {
        self.call(Method::DELETE, &format!("/containers/{id}?v=1"), None)
            .await
            .map(drop)
    }

    /// Streams the image's archive.
    pub(crate) async fn export(&self, reference: &str) -> Result<Body, ApiError> {
        if self.inspect(reference).await?.is_none() {
            return Err(api_error(
                StatusCode::NOT_FOUND,
                "the node does not have the image",
            ));
        }
        let request = request(Method::GET, &format!("/images/{reference}/get"), empty_body())?;
        let archive = accepted(self.engine.send(request).await?).await?;
        Ok(archive.map_err(Into::into).boxed_unsync())
    }

    /// Gets an image from the node at the other end of `stream`.
    pub async fn fetch(&self, stream: ByteStream, image: &LocalImage) -> Result<(), ApiError> {
        let reference = &image.reference;
        let request = request(Method::GET, &node_path(reference), empty_body())?;
        let archive = timeout(IDLE_TIMEOUT, exchange(stream, request))
            .await
            .map_err(|_| silent())??;
        self.import(reference, archive, image.max_archive_size()).await
    }

    /// Sends an image to the node at the other end of `stream`, and waits until that node has loaded it.
    pub(crate) async fn push(&self, stream: ByteStream, reference: &str) -> Result<(), ApiError> {
        let pushed = async {
            let request = request(Method::POST, &node_path(reference), self.export(reference).await?)?;
            exchange(stream, request).await.map(drop)
        };
        with_transfer_timeout(pushed).await
    }

    /// Verifies an archive and loads it. On an error, no image is tagged as `reference`.
    pub(crate) async fn import(
        &self,
        reference: &str,
        archive: Incoming,
        max_size: u64,
    ) -> Result<(), ApiError> {
        let (input, received) = mpsc::channel(QUEUED_CHUNKS);
        let (output, rewritten) = mpsc::channel(QUEUED_CHUNKS);
        let reader = ChannelReader(received, Bytes::new());
        let writer = BufWriter::with_capacity(CHUNK_SIZE, ChannelWriter(output.clone()));
        let name = reference.to_string();
        // This future holds the sender `output`, so the Engine does not see the end of the archive before the
        // future returns. If the transfer fails, the caller therefore gets the transfer's error, and not the
        // Engine's complaint about a truncated archive.
        let feed = async move {
            let rewriting = blocking(move || rewrite(reader, writer, &name));
            let (received, rewritten) = tokio::join!(receive(archive, input, max_size), rewriting);
            received?;
            match rewritten {
                Err(error) if !output.is_closed() => Err(unavailable(error.to_string())),
                // If the Engine has stopped reading, its response contains the error.
                _ => Ok(()),
            }
        };
        let loaded = async { tokio::try_join!(feed, self.load(reference, channel_body(rewritten))) };
        with_transfer_timeout(loaded).await.map(drop)
    }

    async fn load(&self, reference: &str, archive: Body) -> Result<(), ApiError> {
        let path = "/images/load?quiet=1";
        let response = self.engine.send(request(Method::POST, path, archive)?).await?;
        let messages = read(accepted(response).await?, path).await?;
        for message in serde_json::Deserializer::from_slice(&messages).into_iter::<Value>() {
            let message = message.map_err(|error| unavailable(format!("the Engine's response: {error}")))?;
            if let Some(error) = message["errorDetail"]["message"].as_str() {
                return Err(unavailable(error));
            }
            // The containerd store keeps an image even if its layers are invalid or do not fit on the disk.
            // It reports the failure only in a progress message (moby daemon/containerd/image_exporter.go).
            if let Some(text) = message["stream"]
                .as_str()
                .filter(|text| text.starts_with("Error"))
            {
                self.remove(reference).await?;
                return Err(unavailable(text.trim()));
            }
        }
        let loaded = self.inspect(reference).await?;
        loaded
            .map(drop)
            .ok_or_else(|| unavailable("the Engine did not load the image"))
    }
}

/// Calls [`ImageStore::adopt`] on the node at the other end of `stream`.
pub async fn adopt_on_node(stream: ByteStream, reference: &str, tag: &str) -> Result<bool, ApiError> {
    let path = format!("{}?tag={}", node_path(reference), encode(tag));
    let adopted = exchange(stream, request(Method::PUT, &path, empty_body())?);
    match timeout(IDLE_TIMEOUT, adopted).await.map_err(|_| silent())? {
        Ok(_) => Ok(true),
        Err(error) if error.status == StatusCode::NOT_FOUND => Ok(false),
        Err(error) => Err(error),
    }
}

fn node_path(reference: &str) -> String {
    format!("/skep/images/{}", encode(reference))
}

fn request(method: Method, path: &str, body: Body) -> Result<Request<Body>, ApiError> {
    let request = Request::builder().method(method).uri(path).header(HOST, "docker");
    let request = request.header(CONTENT_TYPE, "application/x-tar").body(body);
    request.map_err(|error| unavailable(format!("{path}: {error}")))
}

async fn exchange(stream: ByteStream, request: Request<Body>) -> Result<Incoming, ApiError> {
    let response = send_request(stream, request).await;
    accepted(response.map_err(|error| broken(chain(&error)))?).await
}

/// Returns the body of a successful response.
async fn accepted(response: Response<Incoming>) -> Result<Incoming, ApiError> {
    let status = response.status();
    if status.is_success() {
        return Ok(response.into_body());
    }
    Err(refusal(
        status,
        &read_from_node(response.into_body(), "an image").await?,
    ))
}

fn refusal(status: StatusCode, body: &[u8]) -> ApiError {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let message = body["message"].as_str().unwrap_or(status.as_str());
    api_error(status, String::from_iter(message.chars().take(MAX_MESSAGE_CHARS)))
}

fn broken(error: impl Display) -> ApiError {
    unavailable(format!("the connection broke during the transfer: {error}"))
}

fn silent() -> ApiError {
    unavailable(format!("the node sent nothing for {} s", IDLE_TIMEOUT.as_secs()))
}

async fn with_transfer_timeout<T>(
    transfer: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let too_slow = |_| unavailable(format!("the transfer took over {} s", TRANSFER_TIMEOUT.as_secs()));
    timeout(TRANSFER_TIMEOUT, transfer).await.map_err(too_slow)?
}

/// Passes a body to `chunks`, until the body ends or the receiver is gone. Fails after `max_size` bytes,
/// because the Engine writes an archive to disk before the digest can be checked.
async fn receive<B>(mut body: B, chunks: mpsc::Sender<Bytes>, max_size: u64) -> Result<(), ApiError>
where
    B: hyper::body::Body<Data = Bytes, Error: std::error::Error + 'static> + Unpin,
{
    let mut size = 0;
    loop {
        let data = match timeout(IDLE_TIMEOUT, body.frame()).await.map_err(|_| silent())? {
            Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
            Some(Err(error)) => return Err(broken(chain(&error))),
            None => return Ok(()),
        };
        size += data.len() as u64;
        if size > max_size {
            return Err(unavailable(format!(
                "the node sent over {max_size} bytes, more than the image can have"
            )));
        }
        if chunks.send(data).await.is_err() {
            return Ok(());
        }
    }
}

/// A blocking reader for a channel. The second field is the unread part of the current chunk.
struct ChannelReader(mpsc::Receiver<Bytes>, Bytes);

impl Read for ChannelReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.1.is_empty() {
            match self.0.blocking_recv() {
                Some(chunk) => self.1 = chunk,
                None => return Ok(0),
            }
        }
        (&mut self.1).reader().read(buffer)
    }
}

/// A blocking writer to a channel.
struct ChannelWriter(mpsc::Sender<Result<Bytes, BoxError>>);

impl Write for ChannelWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len())
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt, stream};
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_sender_is_read_until_idle_timeout() {
        let slow = stream::iter(0..3).then(|_| async {
            tokio::time::sleep(IDLE_TIMEOUT / 2).await;
            io::Result::Ok(Frame::data(Bytes::from_static(b"data")))
        });
        let body = StreamBody::new(Box::pin(slow.chain(stream::pending())));
        let (chunks, received) = mpsc::channel(QUEUED_CHUNKS);
        let error = receive(body, chunks, u64::MAX).await.unwrap_err();
        assert_eq!((received.len(), error.message), (3, silent().message));
    }

    #[tokio::test(start_paused = true)]
    async fn endless_archive_is_cut_off() {
        let frames = stream::repeat_with(|| io::Result::Ok(Frame::data(Bytes::from_static(b"data"))));
        let (chunks, received) = mpsc::channel(QUEUED_CHUNKS);
        let error = receive(StreamBody::new(frames), chunks, 8).await.unwrap_err();
        assert!(error.message.contains("over 8 bytes"), "{}", error.message);
        assert_eq!(received.len(), 2);
    }
}
