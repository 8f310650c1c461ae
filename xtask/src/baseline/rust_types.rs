//! Lists the parts of a Rust file that define a format: prost's fields and enum values, the kinds of
//! assignments, and the C layouts and flags that the eBPF programs share with user space.

use anyhow::{Context, Result};
use proc_macro2::TokenTree;
use quote::ToTokens;
use syn::{Attribute, Item, ItemEnum, ItemMacro, ItemStruct, Meta, Variant};

use super::tokens::{Definitions, is_punct, print, split_block, statements};

/// Returns the protobuf fields and enum values outside of test modules.
pub fn messages(source: &str) -> Result<Definitions> {
    // Most files have no message, and parsing them would add ten seconds to lint.
    if !source.contains("prost") && !source.contains("Enumeration") {
        return Ok(Vec::new());
    }
    let definitions = items(source)?.into_iter().map(|item| match item {
        Item::Struct(item) => fields(&item),
        Item::Enum(item) => variants(&item),
        Item::Macro(item) if item.mac.path.is_ident("items") => assignment_kinds(item),
        _ => Ok(Vec::new()),
    });
    Ok(definitions.collect::<Result<Vec<_>>>()?.concat())
}

/// Returns the `repr(C)` structs, the `repr(u32)` enums and the flags. A struct is one definition, because any
/// new field changes its layout.
pub fn layouts(source: &str) -> Result<Definitions> {
    let definitions = items(source)?.into_iter().flat_map(|item| match item {
        Item::Struct(item) if has_argument(&item.attrs, "repr", "C") => {
            let fields = item.fields.iter();
            let fields = fields.map(|field| format!("{}: {}", text(&field.ident), text(&field.ty)));
            vec![(item.ident.to_string(), Vec::from_iter(fields).join(", "))]
        }
        Item::Enum(item) if has_argument(&item.attrs, "repr", "u32") => numbers(&item),
        Item::Macro(item) if text(&item.mac.path).ends_with("bitflags") => flags(item),
        _ => Vec::new(),
    });
    Ok(definitions.collect())
}

fn items(source: &str) -> Result<Vec<Item>> {
    let (mut pending, mut found) = (syn::parse_file(source)?.items, Vec::new());
    while let Some(item) = pending.pop() {
        match item {
            Item::Mod(module) if has_argument(&module.attrs, "cfg", "test") => {}
            Item::Mod(module) => pending.extend(module.content.into_iter().flat_map(|(_, items)| items)),
            item => found.push(item),
        }
    }
    Ok(found)
}

fn text(node: &impl ToTokens) -> String {
    print(&Vec::from_iter(node.to_token_stream()))
}

/// Returns the arguments of all attributes with this name, such as `string` and `tag="1"`.
fn arguments(attributes: &[Attribute], name: &str) -> Vec<String> {
    let mut found = Vec::new();
    for attribute in attributes {
        if let Meta::List(list) = &attribute.meta
            && list.path.is_ident(name)
        {
            let tokens = Vec::from_iter(list.tokens.clone());
            found.extend(tokens.split(|token| is_punct(token, ',')).map(print));
        }
    }
    found.retain(|argument| !argument.is_empty());
    found
}

fn has_argument(attributes: &[Attribute], name: &str, wanted: &str) -> bool {
    let is_wanted = |argument: &String| argument.rsplit("::").next() == Some(wanted);
    arguments(attributes, name).iter().any(is_wanted)
}

fn fields(item: &ItemStruct) -> Result<Definitions> {
    let mut found = Vec::new();
    if has_argument(&item.attrs, "derive", "Message") {
        for field in &item.fields {
            let member = format!("{}: {}", text(&field.ident), text(&field.ty));
            found.extend(tagged(&item.ident.to_string(), &member, &field.attrs)?);
        }
    }
    Ok(found)
}

fn variants(item: &ItemEnum) -> Result<Definitions> {
    let (owner, mut found) = (item.ident.to_string(), Vec::new());
    for variant in &item.variants {
        let name = &variant.ident;
        if has_argument(&item.attrs, "derive", "Oneof") {
            let types = String::from_iter(variant.fields.iter().map(|field| text(&field.ty)));
            found.extend(tagged(&owner, &format!("{name}: {types}"), &variant.attrs)?);
        } else if has_argument(&item.attrs, "derive", "Enumeration") {
            let number = variant.discriminant.as_ref();
            let (_, number) = number.with_context(|| format!("{owner}::{name} needs a number"))?;
            found.push((format!("{owner}.{}", text(number)), name.to_string()));
        }
    }
    Ok(found)
}

/// Returns one definition for each tag of a member. The field of a `oneof` has several tags.
fn tagged(owner: &str, member: &str, attributes: &[Attribute]) -> Result<Definitions> {
    let is_tag = |argument: &String| argument.starts_with("tag=") || argument.starts_with("tags=");
    let (tags, encoding): (Vec<_>, Vec<_>) = arguments(attributes, "prost").into_iter().partition(is_tag);
    // prost infers a missing tag from the order of the fields.
    let tags = tags
        .first()
        .with_context(|| format!("{owner}: `{member}` needs a tag"))?;
    let tags = tags.split(|character: char| !character.is_ascii_digit());
    let definition = format!("{member} ({})", encoding.join(", "));
    let define = |tag| (format!("{owner}.{tag}"), definition.clone());
    Ok(tags.filter(|tag| !tag.is_empty()).map(define).collect())
}

/// Reads the statements `NAME: KEY => VALUE = "TAG", CLOSURE` of `control/model/src/assignment/set.rs`.
fn assignment_kinds(item: ItemMacro) -> Result<Definitions> {
    let define = |statement: &Vec<TokenTree>| match statement.split(|token| is_punct(token, ',')).next() {
        Some([member @ .., _, TokenTree::Literal(tag)]) => {
            Ok((format!("Assignments.{tag}").replace('"', ""), print(member)))
        }
        _ => anyhow::bail!("`{}` has no tag", print(statement)),
    };
    statements(item.mac.tokens).iter().map(define).collect()
}

/// A variant without a number is defined by its position.
fn numbers(item: &ItemEnum) -> Definitions {
    let define = |(position, variant): (usize, &Variant)| {
        let number = variant.discriminant.as_ref();
        let number = number.map_or(format!("at {position}"), |(_, number)| text(number));
        (format!("{}.{}", item.ident, variant.ident), number)
    };
    item.variants.iter().enumerate().map(define).collect()
}

/// Reads the statements `pub struct NAME: TYPE { const FLAG = VALUE; }`.
fn flags(item: ItemMacro) -> Definitions {
    let mut found = Vec::new();
    for statement in statements(item.mac.tokens) {
        if let Some(([.., owner, _, width], body)) = split_block(&statement) {
            found.push((owner.to_string(), width.to_string()));
            for flag in statements(body) {
                if let [_, name, _, value @ ..] = &flag[..] {
                    found.push((format!("{owner}.{name}"), print(value)));
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(definitions: Definitions) -> Vec<String> {
        let mut lines = Vec::from_iter(definitions.iter().map(|(name, text)| format!("{name} {text}")));
        lines.sort();
        lines
    }

    #[test]
    fn lists_every_tag_outside_of_tests() {
        let source = r#"
            #[derive(Clone, prost::Message)]
            struct A {
                /// A comment.
                #[prost(btree_map = "string, message", tag = "1")] pub map: BTreeMap<String, B>,
                #[prost(oneof = "C", tags = "2, 30")] change: Option<C>,
            }
            mod inner {
                #[derive(Oneof)] enum C { #[prost(message, tag = "2")] Create(B) }
            }
            #[derive(Enumeration)] enum D { Off = 0 }
            items! {
                /// A comment.
                tasks: Id => Task = "8", |task| task.id.clone();
            }
            struct Plain { field: u8 }
            #[cfg(test)]
            mod tests { #[derive(Enumeration)] enum E { Off = 0 } }"#;
        let expected = [
            r#"A.1 map: BTreeMap<String,B> (btree_map="string,message")"#,
            r#"A.2 change: Option<C> (oneof="C")"#,
            r#"A.30 change: Option<C> (oneof="C")"#,
            "Assignments.8 tasks:Id=>Task",
            "C.2 Create: B (message)",
            "D.0 Off",
        ];
        assert_eq!(lines(messages(source).unwrap()), expected);
    }

    #[test]
    fn an_inferred_tag_is_an_error() {
        let error = messages("#[derive(Message)] struct A { #[prost(bool)] on: bool }").unwrap_err();
        assert_eq!(error.to_string(), "A: `on: bool` needs a tag");
    }

    #[test]
    fn lists_c_layouts_and_flags() {
        let source = "#[repr(C, packed)] pub struct Key { pub port: u16, pad: [u8; 2] }
            struct Plain { field: u8 }
            #[repr(u32)] enum Slot { A = 4, B }
            bitflags::bitflags! { #[repr(transparent)] pub struct State: u8 { const FIN = 1 << 1; } }";
        let expected = [
            "Key port: u16, pad: [u8;2]",
            "Slot.A 4",
            "Slot.B at 1",
            "State u8",
            "State.FIN 1<<1",
        ];
        assert_eq!(lines(layouts(source).unwrap()), expected);
    }
}
