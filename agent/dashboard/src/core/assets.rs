//! Maps a URL path to one of the dashboard's embedded files and its content type.

/// The contents of the files in `pages/`, by path.
const ASSETS: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/pages.rs"));
const INDEX: &str = "index.html";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asset {
    pub content_type: &'static str,
    pub content: &'static [u8],
}

/// Returns the file for `path`, which begins with a slash. Each swarm object has a path below `/view/`, and
/// all these paths map to the index page.
pub fn find_asset(path: &str) -> Option<Asset> {
    let name = match path.trim_start_matches('/') {
        "" | "view" => INDEX,
        name if name.starts_with("view/") => INDEX,
        name => name,
    };
    let (_, content) = ASSETS.iter().find(|(asset_name, _)| *asset_name == name)?;
    Some(Asset {
        content_type: content_type(name),
        content,
    })
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map_or("", |(_, extension)| extension) {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "ico" => "image/x-icon",
        "woff2" => "font/woff2",
        "json" | "webmanifest" => "application/json",
        _ => "text/plain; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_object_has_a_path() {
        let index = find_asset("/").unwrap();
        assert_eq!(index.content_type, "text/html; charset=utf-8");
        assert_eq!(find_asset("/view/services/web"), Some(index));
        assert_eq!(find_asset("/index.html"), Some(index));
        for unknown in ["/viewer", "/../Cargo.toml", "/nothing.js"] {
            assert_eq!(find_asset(unknown), None, "{unknown}");
        }
    }
}
