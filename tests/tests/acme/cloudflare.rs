//! Imitates the part of Cloudflare's API that the DNS challenge uses. It has the zone `example.com`, and
//! writes the records to BIND with a program that takes lego's arguments.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{delete, get};
use axum::{Json, Router};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;

pub const TOKEN: &str = "good-token";

struct Zone {
    program: PathBuf,
    records: Mutex<Vec<Value>>,
}

type Filter = Query<BTreeMap<String, String>>;

/// Returns the API's URL.
pub async fn start(program: PathBuf) -> String {
    let records = Mutex::default();
    let router = Router::new()
        .route("/v4/zones", get(list_zones))
        .route("/v4/zones/z1/dns_records", get(list_records).post(create_record))
        .route("/v4/zones/z1/dns_records/{id}", delete(delete_record))
        .with_state(Arc::new(Zone { program, records }));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/v4", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, router).await.unwrap() });
    url
}

fn success(result: Value) -> Json<Value> {
    Json(json!({"success": true, "errors": [], "result": result}))
}

async fn list_zones(headers: HeaderMap, Query(filter): Filter) -> (StatusCode, Json<Value>) {
    if headers["authorization"] != format!("Bearer {TOKEN}").as_str() {
        let error = json!({"code": 9109, "message": "Invalid access token"});
        let body = json!({"success": false, "errors": [error], "result": null});
        return (StatusCode::FORBIDDEN, Json(body));
    }
    let zones = match filter["name"].as_str() {
        "example.com" => json!([{"id": "z1"}]),
        _ => json!([]),
    };
    (StatusCode::OK, success(zones))
}

async fn list_records(State(zone): State<Arc<Zone>>, Query(filter): Filter) -> Json<Value> {
    let mut records = zone.records.lock().clone();
    records.retain(|record| record["name"] == filter["name"] && record["type"] == filter["type"]);
    success(records.into())
}

async fn create_record(State(zone): State<Arc<Zone>>, Json(mut record): Json<Value>) -> Json<Value> {
    record["id"] = zone.update("present", &record).into();
    zone.records.lock().push(record.clone());
    success(record)
}

async fn delete_record(State(zone): State<Arc<Zone>>, Path(id): Path<String>) -> Json<Value> {
    let mut records = zone.records.lock();
    let position = records.iter().position(|record| record["id"] == id).unwrap();
    zone.update("cleanup", &records.remove(position));
    success(json!({"id": id}))
}

impl Zone {
    /// Returns the record's value, which also serves as its id.
    fn update(&self, command: &str, record: &Value) -> String {
        let name = format!("{}.", record["name"].as_str().unwrap());
        let content = record["content"].as_str().unwrap();
        let value = content.strip_prefix('"').unwrap().strip_suffix('"').unwrap();
        let status = Command::new(&self.program).args([command, &name, value]).status();
        assert!(status.unwrap().success());
        value.to_string()
    }
}
