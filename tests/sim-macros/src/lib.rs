//! Defines the attribute `#[skep_sim_kernel::test]`. Rust requires a separate crate for attribute macros.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Runs an async test on the simulated kernel, in a child process. Use it in place of `#[tokio::test]`.
///
/// `async fn name() { .. }` becomes `#[test] fn name() { isolate(|| block_on(async { .. })) }`.
#[proc_macro_attribute]
pub fn test(arguments: TokenStream, function: TokenStream) -> TokenStream {
    let mut signature: Vec<TokenTree> = function.into_iter().collect();
    let body = signature.pop();
    let keyword = signature.iter().position(|token| token.to_string() == "async");
    let (Some(body), Some(keyword), true) = (body, keyword, arguments.is_empty()) else {
        return parse(r#"compile_error!("this attribute needs an `async fn` and takes no arguments");"#);
    };
    let future = TokenStream::from_iter([signature.remove(keyword), body]);
    let closure = call("|| ::skep_sim_kernel::block_on", future);
    let body = Group::new(Delimiter::Brace, call("::skep_sim_kernel::isolate", closure));
    let mut test = parse("#[::core::prelude::v1::test]");
    test.extend(signature);
    test.extend([TokenTree::from(body)]);
    test
}

fn call(function: &str, argument: TokenStream) -> TokenStream {
    let mut call = parse(function);
    call.extend([TokenTree::from(Group::new(Delimiter::Parenthesis, argument))]);
    call
}

fn parse(code: &str) -> TokenStream {
    code.parse().expect("the code is valid")
}
