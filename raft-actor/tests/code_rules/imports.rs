//! Finds the modules that each file of a crate imports, directly or through re-exports.
//!
//! Unit tests don't count. Method calls are invisible, because resolving them needs type inference.

use std::collections::{BTreeMap, BTreeSet};

use syn::{
    Item, UseTree,
    visit::{self, Visit},
};

/// The segments of a path. The crate root has none.
pub(super) type Path = Vec<String>;

pub(super) struct Import {
    pub(super) file: String,
    /// The module of `file`.
    pub(super) from: Path,
    /// The module of the imported file.
    pub(super) to: Path,
}

/// Returns the imports of the library whose `lib.rs` is in `directory`.
pub(super) fn imports(directory: &str, files: &[(String, String)]) -> Vec<Import> {
    let (mut library, mut names) = (Library::default(), BTreeMap::new());
    for (file, source) in files {
        let Some(module) = file.strip_prefix(directory).and_then(module_of) else { continue };
        library.current = module.clone();
        library.module();
        library.visit_file(&syn::parse_file(source).unwrap_or_else(|error| panic!("{file}: {error}")));
        names.insert(module, file);
    }
    assert!(names.contains_key(&Path::new()), "{directory}lib.rs exists");
    let file_of = |mut module: Path| {
        while !names.contains_key(&module) {
            module.pop();
        }
        module
    };
    let mut edges = BTreeSet::new();
    for (from, module) in &library.modules {
        let mut reached = Vec::new();
        for path in &module.paths {
            library.follow(from, path, &[], &mut reached);
        }
        edges.extend(reached.into_iter().map(|to| (file_of(from.clone()), file_of(to))));
    }
    edges.into_iter().map(|(from, to)| Import { file: names[&from].clone(), from, to }).collect()
}

/// Returns the paths in the source of `module` that begin with `crate` or `super`, as paths from the crate
/// root. It does not follow re-exports.
pub(super) fn written_paths(module: &[String], source: &str) -> Vec<Path> {
    let mut library = Library { current: module.to_vec(), ..Library::default() };
    library.visit_file(&syn::parse_file(source).expect("the source is Rust"));
    let mut paths = Vec::new();
    for (at, module) in &library.modules {
        for path in &module.paths {
            let supers = path.iter().take_while(|name| *name == "super").count();
            if path[0] == "crate" {
                paths.push(path[1..].to_vec());
            } else if supers > 0 {
                paths.push([&at[..at.len() - supers], &path[supers..]].concat());
            }
        }
    }
    paths
}

/// Returns `None` for binaries and tests.
pub(super) fn module_of(file: &str) -> Option<Path> {
    let segments = file.trim_end_matches(".rs").split('/').filter(|name| !["lib", "mod"].contains(name));
    segments.map(|name| (!["main", "bin", "tests"].contains(&name)).then(|| name.to_owned())).collect()
}

#[derive(Default)]
struct Module {
    items: BTreeSet<String>,
    /// The names that `use` introduces. One name can stand for both a module and a function.
    aliases: Vec<(String, Path)>,
    globs: Vec<Path>,
    /// All paths in the code, as they are written.
    paths: BTreeSet<Path>,
}

#[derive(Default)]
struct Library {
    modules: BTreeMap<Path, Module>,
    current: Path,
}

impl Library {
    /// Resolves `path` in the module `at`, and adds the modules on the way to `reached`. Returns whether the
    /// path ends in this crate. `pending` has the lookups in progress, because an import can refer to itself.
    fn follow(&self, at: &[String], path: &[String], pending: &[Path], reached: &mut Vec<Path>) -> bool {
        let Some((name, rest)) = path.split_first() else { return true };
        match name.as_str() {
            "crate" => return self.follow(&[], rest, pending, reached),
            "self" => return self.follow(at, rest, pending, reached),
            "super" => return self.follow(&at[..at.len() - 1], rest, pending, reached),
            _ => {}
        }
        let named = [at, &path[..1]].concat();
        if self.modules.contains_key(&named) {
            reached.push(named.clone());
            return self.follow(&named, rest, pending, reached);
        }
        let Some(module) = self.modules.get(at).filter(|_| !pending.contains(&named)) else { return false };
        if module.items.contains(name) {
            reached.push(at.to_vec());
            return true;
        }
        let (pending, mut is_found) = ([pending, &[named]].concat(), false);
        for (_, original) in module.aliases.iter().filter(|(alias, _)| alias == name) {
            is_found |= self.follow(at, &[original, rest].concat(), &pending, reached);
        }
        for glob in &module.globs {
            let mut through = Vec::new();
            if !is_found && self.follow(at, &[glob, path].concat(), &pending, &mut through) {
                reached.extend(through);
                is_found = true;
            }
        }
        is_found
    }

    fn module(&mut self) -> &mut Module {
        self.modules.entry(self.current.clone()).or_default()
    }

    fn add_use(&mut self, tree: &UseTree, prefix: &[String]) {
        let with = |name: &syn::Ident| [prefix, &[name.to_string()]].concat();
        let (alias, path) = match tree {
            UseTree::Path(path) => return self.add_use(&path.tree, &with(&path.ident)),
            UseTree::Group(group) => return group.items.iter().for_each(|tree| self.add_use(tree, prefix)),
            UseTree::Name(name) if name.ident == "self" => (prefix.last().cloned(), prefix.to_vec()),
            UseTree::Name(name) => (Some(name.ident.to_string()), with(&name.ident)),
            UseTree::Rename(name) => (Some(name.rename.to_string()), with(&name.ident)),
            UseTree::Glob(_) => (None, prefix.to_vec()),
        };
        self.module().paths.insert(path.clone());
        match alias {
            Some(alias) => self.module().aliases.push((alias, path)),
            None => self.module().globs.push(path),
        }
    }
}

impl Visit<'_> for Library {
    fn visit_item(&mut self, item: &Item) {
        let name = match item {
            Item::Use(item) => return self.add_use(&item.tree, &[]),
            Item::Const(item) => &item.ident,
            Item::Enum(item) => &item.ident,
            Item::Fn(item) => &item.sig.ident,
            Item::Static(item) => &item.ident,
            Item::Struct(item) => &item.ident,
            Item::Trait(item) => &item.ident,
            Item::Type(item) => &item.ident,
            _ => return visit::visit_item(self, item),
        };
        self.module().items.insert(name.to_string());
        visit::visit_item(self, item);
    }

    fn visit_item_mod(&mut self, item: &syn::ItemMod) {
        if item.ident != "tests" {
            self.current.push(item.ident.to_string());
            visit::visit_item_mod(self, item);
            self.current.pop();
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.module().paths.insert(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        visit::visit_path(self, path);
    }

    /// syn does not parse the arguments of a macro, so this searches their text.
    fn visit_macro(&mut self, call: &syn::Macro) {
        let text = call.tokens.to_string().replace(" :: ", "::");
        // Doc comments are strings here.
        let text = String::from_iter(text.replace(r#"\""#, "").split('"').step_by(2));
        let words = text.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
        let paths = words.filter(|word| word.contains("::"));
        self.module().paths.extend(paths.map(|path| path.split("::").map(str::to_owned).collect()));
        visit::visit_macro(self, call);
    }
}
