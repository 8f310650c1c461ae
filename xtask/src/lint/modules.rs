//! Reads the modules of one crate, and collects the names that each file uses. Then finds the file that
//! defines each name.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Item, UseTree, Visibility};

/// For each file: the files that it imports, and the names that it takes from them.
pub type Imports = BTreeMap<String, BTreeMap<String, BTreeSet<String>>>;

/// The segments of a path such as `crate::core::plan`.
type Path = Vec<String>;

/// A function that returns the text of a file.
pub type Read<'a> = &'a dyn Fn(&str) -> Result<String>;

/// Reads the imports of the crate whose root file is `root`.
pub fn imports(root: &str, read: Read) -> Result<Imports> {
    let modules = Modules::read(root, read)?;
    let mut imports = Imports::new();
    for (module_path, module) in &modules.0 {
        for path in &module.referenced {
            if let Some(Target::Item { file, name }) =
                modules.resolve(module_path, path, false, &mut Vec::new())
                && file != module.file
            {
                let file_imports = imports.entry(module.file.clone()).or_default();
                file_imports.entry(file).or_default().insert(name);
            }
        }
    }
    Ok(imports)
}

/// The first segments of all paths in a crate, outside its tests. They include the names of the crates that
/// it uses.
pub fn path_roots(root: &str, read: Read) -> Result<BTreeSet<String>> {
    let modules = Modules::read(root, read)?;
    let paths = modules.0.values().flat_map(|module| {
        module
            .referenced
            .iter()
            .filter(|path| path.len() > 1)
            .chain(&module.globs)
    });
    Ok(paths.filter_map(|path| path.first().cloned()).collect())
}

fn parse(file: &str, read: Read) -> Result<Vec<Item>> {
    Ok(syn::parse_file(&read(file)?)
        .with_context(|| file.to_string())?
        .items)
}

/// All modules by their path from the crate's root.
#[derive(Default)]
struct Modules(BTreeMap<Path, Module>);

#[derive(Default)]
struct Module {
    file: String,
    defined: BTreeSet<String>,
    /// Names that `use` brings into scope. A module and a function may have the same name.
    used: Vec<(String, Path)>,
    /// The paths of `use path::*`.
    globs: Vec<Path>,
    /// All paths that the code refers to.
    referenced: BTreeSet<Path>,
}

enum Target {
    Module(Path),
    Item { file: String, name: String },
}

impl Modules {
    fn read(root: &str, read: Read) -> Result<Modules> {
        let mut modules = Modules::default();
        let dir = root.rsplit_once('/').map_or("", |(dir, _)| dir);
        modules.add(Vec::new(), root, dir, &parse(root, read)?, read)?;
        Ok(modules)
    }

    /// Adds a module and its children. `dir` contains the files of the child modules.
    fn add(&mut self, module_path: Path, file: &str, dir: &str, items: &[Item], read: Read) -> Result<()> {
        let mut module = Module {
            file: file.to_string(),
            ..Module::default()
        };
        for item in items.iter().filter(|item| !is_test(item)) {
            let Item::Mod(child) = item else {
                module.defined.extend(defined_name(item));
                module.visit_item(item);
                continue;
            };
            let name = child.ident.to_string();
            let dir = format!("{dir}/{name}");
            let module_path = [&module_path[..], &[name]].concat();
            let own_file =
                path_attribute(child).map_or(format!("{dir}.rs"), |path| crate::files::resolve(file, &path));
            match &child.content {
                Some((_, items)) => self.add(module_path, file, &dir, items, read)?,
                None => self.add(module_path, &own_file, &dir, &parse(&own_file, read)?, read)?,
            }
        }
        self.0.insert(module_path, module);
        Ok(())
    }

    /// Resolves `path` in the module at `module_path`. Returns `None` for names of other crates.
    /// `in_progress` holds the lookups in progress, to detect cycles.
    fn resolve(
        &self,
        module_path: &Path,
        path: &[String],
        is_prefix: bool,
        in_progress: &mut Vec<(Path, String)>,
    ) -> Option<Target> {
        let mut module_path = module_path.clone();
        for (index, segment) in path.iter().enumerate() {
            match segment.as_str() {
                "crate" => module_path.clear(),
                "self" => {}
                "super" => drop(module_path.pop()),
                name => match self.lookup(
                    &module_path,
                    name,
                    is_prefix || index + 1 < path.len(),
                    in_progress,
                )? {
                    Target::Module(child) => module_path = child,
                    item => return Some(item),
                },
            }
        }
        Some(Target::Module(module_path))
    }

    /// Resolves one name. `is_prefix` means that more segments follow, so a module takes precedence over a
    /// function of the same name.
    fn lookup(
        &self,
        module_path: &Path,
        name: &str,
        is_prefix: bool,
        in_progress: &mut Vec<(Path, String)>,
    ) -> Option<Target> {
        let module = self.0.get(module_path)?;
        let child = [&module_path[..], &[name.to_string()]].concat();
        let child = self.0.contains_key(&child).then_some(Target::Module(child));
        if is_prefix && child.is_some() {
            return child;
        }
        // Functions have no members, so a prefix in lower case is a module.
        if module.defined.contains(name) && !(is_prefix && name.starts_with(char::is_lowercase)) {
            let file = module.file.clone();
            let name = name.to_string();
            return Some(Target::Item { file, name });
        }
        let key = (module_path.clone(), name.to_string());
        if in_progress.contains(&key) {
            return None;
        }
        in_progress.push(key);
        let used = module.used.iter().filter(|(alias, _)| alias == name);
        let mut paths: Vec<Path> = used.map(|(_, path)| path.clone()).collect();
        if paths.is_empty() && child.is_none() {
            // The name itself is never the first segment of a glob that brings it in.
            let globs = module.globs.iter().filter(|glob| glob[0] != name);
            let globs =
                globs.filter_map(|glob| match self.resolve(module_path, glob, true, in_progress)? {
                    Target::Module(from) => {
                        Some([&["crate".to_string()], &from[..], &[name.to_string()]].concat())
                    }
                    Target::Item { .. } => None,
                });
            paths = globs.collect();
        }
        let found = paths
            .iter()
            .find_map(|path| self.resolve(module_path, path, is_prefix, in_progress));
        in_progress.pop();
        found.or(child)
    }
}

impl Module {
    fn add_use(&mut self, mut path: Path, tree: &UseTree, is_re_export: bool) {
        let (name, alias) = match tree {
            UseTree::Path(next) => {
                path.push(next.ident.to_string());
                return self.add_use(path, &next.tree, is_re_export);
            }
            UseTree::Group(group) => {
                let trees = group.items.iter();
                return trees.for_each(|tree| self.add_use(path.clone(), tree, is_re_export));
            }
            UseTree::Glob(_) => return self.globs.push(path),
            UseTree::Name(leaf) => (&leaf.ident, None),
            UseTree::Rename(leaf) => (&leaf.ident, Some(leaf.rename.to_string())),
        };
        if name != "self" {
            path.push(name.to_string());
        }
        if !is_re_export {
            self.referenced.insert(path.clone());
        }
        self.used
            .extend(alias.or(path.last().cloned()).map(|alias| (alias, path)));
    }

    /// Records a path that the code refers to. A single lowercase identifier is a variable, unless it is
    /// called.
    fn add_path(&mut self, path: Path, is_called: bool) {
        if is_called || path.len() > 1 || path.iter().any(|name| name.starts_with(char::is_uppercase)) {
            self.referenced.insert(path);
        }
    }

    /// Finds the paths in the arguments of a macro, which have no syntax tree.
    fn add_tokens(&mut self, tokens: TokenStream) {
        let mut path = Path::new();
        let mut colons = 0;
        for token in tokens {
            match token {
                TokenTree::Punct(punct) if punct.as_char() == ':' => {
                    colons += 1;
                    continue;
                }
                TokenTree::Ident(name) if colons == 2 => path.push(name.to_string()),
                other => {
                    self.add_path(std::mem::take(&mut path), false);
                    match other {
                        TokenTree::Ident(name) => path.push(name.to_string()),
                        TokenTree::Group(group) => self.add_tokens(group.stream()),
                        _ => {}
                    }
                }
            }
            colons = 0;
        }
        self.add_path(path, false);
    }
}

impl Visit<'_> for Module {
    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        self.add_use(
            Path::new(),
            &item.tree,
            !matches!(item.vis, Visibility::Inherited),
        );
    }

    fn visit_expr_call(&mut self, call: &syn::ExprCall) {
        if let syn::Expr::Path(function) = &*call.func {
            self.add_path(segments(&function.path), true);
        }
        visit::visit_expr_call(self, call);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.add_path(segments(path), false);
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        self.add_tokens(call.tokens.clone());
    }
}

fn segments(path: &syn::Path) -> Path {
    path.segments
        .iter()
        .map(|segment| segment.ident.to_string())
        .collect()
}

/// The name that an item defines.
fn defined_name(item: &Item) -> Option<String> {
    let name = match item {
        Item::Const(item) => &item.ident,
        Item::Enum(item) => &item.ident,
        Item::Fn(item) => &item.sig.ident,
        Item::Static(item) => &item.ident,
        Item::Struct(item) => &item.ident,
        Item::Trait(item) => &item.ident,
        Item::Type(item) => &item.ident,
        _ => return None,
    };
    Some(name.to_string())
}

/// The value of a module's `#[path = "..."]`.
fn path_attribute(module: &syn::ItemMod) -> Option<String> {
    let attribute = module
        .attrs
        .iter()
        .find(|attribute| attribute.path().is_ident("path"))?;
    match &attribute.meta.require_name_value().ok()?.value {
        syn::Expr::Lit(syn::ExprLit {
            lit: syn::Lit::Str(path),
            ..
        }) => Some(path.value()),
        _ => None,
    }
}

fn is_test(item: &Item) -> bool {
    let attributes = match item {
        Item::Fn(item) => &item.attrs,
        Item::Impl(item) => &item.attrs,
        Item::Mod(item) => &item.attrs,
        Item::Use(item) => &item.attrs,
        _ => return false,
    };
    let mut lists = attributes
        .iter()
        .filter_map(|attribute| attribute.meta.require_list().ok());
    lists.any(|list| list.path.is_ident("cfg") && list.tokens.to_string() == "test")
}
