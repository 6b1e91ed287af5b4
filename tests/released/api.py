#!/usr/bin/env python3
"""Prints a Rust program that uses every public item of a release.

Usage: api.py DIR, where DIR holds rustdoc's JSON for the release's libraries.
tests/promises/api.rs defines the program's macros and compiles it.
"""

import json
import re
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

Json = Any
ItemPath = tuple[str, ...]
# An item's path of definition and its kind, which are the same in the JSON of every crate.
Key = tuple[ItemPath, str]

FORMAT_VERSION = 57
WIDTH = 160
TYPES = {"struct", "enum", "type_alias"}
PRELUDE = """option::Option result::Result vec::Vec string::String boxed::Box clone::Clone marker::Copy marker::Send
    marker::Sync marker::Sized default::Default cmp::PartialEq cmp::Eq cmp::PartialOrd cmp::Ord convert::From convert::Into
    convert::AsRef ops::Fn ops::FnMut ops::FnOnce iter::Iterator iter::IntoIterator"""
# Programs cannot name these traits, or do not rely on them.
IGNORED_TRAITS = {"StructuralPartialEq", "TrivialClone", "Freeze", "Unpin", "UnsafeUnpin", "UnwindSafe", "RefUnwindSafe", "Drop"}
# Rustdoc knows only where a foreign item is defined. These are the public modules that `foreign_path` cannot guess.
FOREIGN_MODULES = {
    "actix_server": "actix_web::dev",
    "bytes::buf": "bytes::buf",
    "toml::de": "toml::de",
    "toml::ser": "toml::ser",
    "tokio::runtime::task": "tokio::task",
    "std::sync::mpsc": "std::sync::mpsc",
    "serde_core::de": "serde::de",
    "serde_core": "serde",
    "tokio::sync::mpsc": "tokio::sync::mpsc",
    "clap_builder": "clap",
    "rand_core": "rand::rand_core",
    "rmp_serde::decode": "rmp_serde::decode",
    "tracing_subscriber::filter": "tracing_subscriber::filter",
    "rustls::webpki": "rustls::client",
    "rustls_pki_types::pem": "rustls::pki_types::pem",
    "rustls_pki_types": "rustls::pki_types",
}


def has_private_type(code: str) -> bool:
    """Types without a public path are printed as `_`, which Rust allows only within a function's body."""
    return re.search(r"(?<![\w'])_(?!\w)", code) is not None


def variant(tagged: Json) -> tuple[str, Json]:
    """Returns the tag and the content of a serialized Rust enum."""
    return (tagged, None) if isinstance(tagged, str) else next(iter(tagged.items()))


def foreign_path(defined: ItemPath) -> ItemPath:
    """Returns the public path of an item from outside the workspace."""
    for prefix, module in FOREIGN_MODULES.items():
        if "::".join(defined).startswith(prefix + "::"):
            return (*module.split("::"), defined[-1])
    if defined[0] in ("core", "alloc", "std"):
        return ("std", defined[1], defined[-1])
    return (*defined[: 2 if defined[0] == "tokio" else 1], defined[-1])


def wrapped(start: str, parts: Iterable[str], end: str, separator: str = ", ") -> str:
    """Joins `parts`, and breaks long lines between them."""
    lines = [start]
    for place, part in enumerate(parts):
        lines[-1] += separator if place else ""
        if place and len(lines[-1]) + len(part) > WIDTH:
            lines[-1:] = [lines[-1].rstrip(), "    "]
        lines[-1] += part
    return "\n".join(lines) + end


class Crate:
    """Rustdoc's JSON for one library."""

    def __init__(self, file: Path) -> None:
        self.json = json.loads(file.read_text())
        if self.json["format_version"] != FORMAT_VERSION:
            sys.exit(f"{file} has format {self.json['format_version']}, but this script reads {FORMAT_VERSION}")
        self.name: str = self.item(self.json["root"])["name"]

    def item(self, number: int) -> Json:
        return self.json["index"][str(number)]

    def key(self, number: int) -> Key:
        entry = self.json["paths"].get(str(number), {"path": [self.name], "kind": "private"})
        return tuple(entry["path"]), entry["kind"]


class Release:
    """All libraries, and the public paths of their items."""

    def __init__(self, folder: Path) -> None:
        self.crates = [Crate(file) for file in sorted(folder.glob("quorate_*.json"))]
        self.definitions: dict[Key, tuple[Crate, Json]] = {}
        for crate in self.crates:
            for number in crate.json["paths"].keys() & crate.json["index"].keys():
                if crate.item(number)["crate_id"] == 0:
                    self.definitions[crate.key(number)] = crate, crate.item(number)
        self.paths: dict[Key, list[ItemPath]] = defaultdict(list)
        for crate in self.crates:
            for path, key in self.exports(crate, crate.item(crate.json["root"]), (crate.name,)):
                self.paths[key].append(path)
        for (defined, _), paths in self.paths.items():
            paths[:] = sorted(set(paths), key=lambda path: (path[0] != defined[0], len(path), path))

    def exports(self, crate: Crate, module: Json, at: ItemPath) -> Iterator[tuple[ItemPath, Key]]:
        for item in map(crate.item, module["inner"]["module"]["items"]):
            use = item["inner"].get("use")
            if use and use["is_glob"]:
                yield from self.exports(crate, crate.item(use["id"]), at)
                continue
            path, key = (*at, (use or item)["name"]), crate.key((use or item)["id"])
            yield path, key
            if key[1] == "module" and key in self.definitions:
                yield from self.exports(*self.definitions[key], path)

    def public_path(self, key: Key) -> ItemPath:
        """Returns the item's shortest public path, which is empty if it has none."""
        if not key[0][0].startswith("quorate_"):
            return foreign_path(key[0])
        return self.paths.get(key, [()])[0]


class Imports:
    """Gives each type that one module of the program uses a short name of its own."""

    def __init__(self) -> None:
        self.prelude = {("std", *path.split("::")) for path in PRELUDE.split()}
        self.names: dict[ItemPath, str] = {path: path[-1] for path in self.prelude}

    def name(self, path: ItemPath) -> str:
        if path not in self.names:
            prefixes = [part.removeprefix("quorate_").title().replace("_", "") for part in path[:-1]]
            candidates = ("".join(prefixes[start:]) + path[-1] for start in range(len(prefixes), -1, -1))
            self.names[path] = next(name for name in candidates if name not in self.names.values())
        return self.names[path]

    def lines(self, others: Iterable[ItemPath]) -> Iterator[str]:
        """Imports the named types, and `others` without a name."""
        modules = defaultdict(list)
        for path in sorted({*self.names, *others} - self.prelude):
            name = self.names.get(path, "_")
            modules["::".join(path[:-1])].append(name if name == path[-1] else f"{path[-1]} as {name}")
        return (wrapped(f"use {module}::{{", names, "};") for module, names in sorted(modules.items()))


@dataclass(frozen=True)
class Generics:
    """Generic parameters, with all their bounds in the `where` clause."""

    lifetimes: tuple[str, ...] = ()
    types: tuple[str, ...] = ()
    bounds: tuple[str, ...] = ()

    def __add__(self, other: "Generics") -> "Generics":
        return Generics(self.lifetimes + other.lifetimes, self.types + other.types, self.bounds + other.bounds)

    def parameters(self) -> str:
        return f"<{', '.join(self.lifetimes + self.types)}>" if self.lifetimes or self.types else ""

    def where(self) -> str:
        return f" where {', '.join(dict.fromkeys(self.bounds))}" if self.bounds else ""

    def suffix(self) -> str:
        """Returns the last arguments of a macro. The outlives bounds are those that a type's definition implies."""
        outlives = tuple(f"{name}: {lifetime}" for name in self.types for lifetime in self.lifetimes)
        return self.parameters() and f" for{self.parameters()}{(self + Generics(bounds=outlives)).where()}"


@dataclass
class Syntax:
    """Prints the types of one crate's JSON as Rust."""

    release: Release
    crate: Crate
    imports: Imports
    self_type: str = "Self"
    elided: str = field(default="'_", init=False)

    def lifetime(self, name: str | None) -> str:
        return self.elided if name in (None, "'_") else str(name)

    def path(self, path: Json, more: Iterable[str] = ()) -> str:
        if not (public := self.release.public_path(self.crate.key(path["id"]))):
            return "_"
        name = self.imports.name(public)
        kind, given = variant(path["args"] or "none")
        if kind == "parenthesized":
            return name + self.call(given["inputs"], given["output"])
        arguments = []
        for kind, argument in map(variant, given["args"] if given else []):
            printers = {"lifetime": self.lifetime, "type": self.type}
            arguments.append(printers[kind](argument) if kind in printers else argument["expr"])
        for constraint in given["constraints"] if given else []:
            kind, value = variant(constraint["binding"])
            binding = f" = {self.type(value['type'])}" if kind == "equality" else f": {self.bounds(value)}"
            arguments.append(constraint["name"] + binding)
        arguments += more
        return f"{name}<{', '.join(arguments)}>" if arguments else name

    def call(self, inputs: Iterable[Json], output: Json) -> str:
        """Prints the signature of a closure or pointer, which has its own elided lifetimes."""
        inner = Syntax(self.release, self.crate, self.imports, self.self_type)
        return f"({', '.join(map(inner.type, inputs))})" + (f" -> {inner.type(output)}" if output else "")

    def binder(self, parameters: Json) -> str:
        return f"for<{', '.join(each['name'] for each in parameters)}> " if parameters else ""

    def bounds(self, bounds: Json) -> str:
        printed = []
        for kind, bound in map(variant, bounds):
            if kind == "trait_bound":
                maybe = "?" if bound["modifier"] == "maybe" else ""
                printed.append(self.binder(bound["generic_params"]) + maybe + self.path(bound["trait"]))
            elif kind == "use":
                names = (self.lifetime(name) for _, name in map(variant, bound))
                printed.append(f"use<{', '.join(names)}>")
            else:
                printed.append(self.lifetime(bound))
        return " + ".join(printed)

    def pointee(self, tagged: Json) -> str:
        printed = self.type(tagged)
        return f"({printed})" if printed.startswith(("dyn ", "impl ")) and " + " in printed else printed

    def type(self, tagged: Json) -> str:
        kind, it = variant(tagged)
        match kind:
            case "resolved_path":
                return self.path(it)
            case "generic" | "primitive":
                return {"Self": self.self_type, "never": "!"}.get(it, str(it))
            case "tuple":
                return f"({', '.join(map(self.type, it))}{',' if len(it) == 1 else ''})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                lifetime = f"{self.lifetime(it['lifetime'])} ".removeprefix("'_ ")
                return f"&{lifetime}{'mut ' if it['is_mutable'] else ''}{self.pointee(it['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(it)}"
            case "dyn_trait":
                traits = [self.binder(each["generic_params"]) + self.path(each["trait"]) for each in it["traits"]]
                return "dyn " + " + ".join(traits + ([self.lifetime(it["lifetime"])] if it["lifetime"] else []))
            case "function_pointer":
                inputs = (each for _, each in it["sig"]["inputs"])
                return f"{self.binder(it['generic_params'])}fn{self.call(inputs, it['sig']['output'])}"
            case "qualified_path" if it["trait"] and it["trait"]["path"]:
                return f"<{self.type(it['self_type'])} as {self.path(it['trait'])}>::{it['name']}"
            case "qualified_path":
                return f"{self.type(it['self_type'])}::{it['name']}"
        raise NotImplementedError(kind)

    def generics(self, generics: Json) -> Generics:
        lifetimes, types, bounds = [], [], []
        for parameter in generics["params"]:
            name, (kind, it) = parameter["name"], variant(parameter["kind"])
            if kind == "lifetime":
                lifetimes.append(name)
                bounds += [f"{name}: {longer}" for longer in it["outlives"]]
            elif kind == "const":
                raise NotImplementedError(name)
            elif not it["is_synthetic"]:
                types.append(name)
                bounds += [f"{name}: {self.bounds(it['bounds'])}"] if it["bounds"] else []
        for predicate in generics["where_predicates"]:
            it = predicate["bound_predicate"]
            bounds.append(f"{self.binder(it['generic_params'])}{self.type(it['type'])}: {self.bounds(it['bounds'])}")
        return Generics(tuple(lifetimes), tuple(types), tuple(bounds))

    def signature(self, function: Json) -> tuple[Generics, list[str], str]:
        """Returns generics, inputs and output. It names the lifetime that the output borrows from `&self`."""
        generics, inputs, output = self.generics(function["generics"]), function["sig"]["inputs"], function["sig"]["output"]
        printed = [self.type(each) for _, each in inputs]
        receiver = inputs[0][1].get("borrowed_ref") if inputs and inputs[0][0] == "self" else None
        if receiver:
            self.elided = receiver["lifetime"] or "'this"
        result = f" -> {self.type(output)}" if output else ""
        if "'this" in result:
            printed[0] = self.type(inputs[0][1])
            generics = Generics(("'this",)) + generics
        self.elided = "'_"
        return generics, printed, result


class Module:
    """The part of the program that uses one crate."""

    def __init__(self, release: Release, crate: Crate) -> None:
        self.release, self.crate, self.imports = release, crate, Imports()
        self.short = crate.name.removeprefix("quorate_")
        self.lines: list[str] = []
        self.traits: dict[tuple[str, Generics], list[str]] = defaultdict(list)
        self.callers = 0

    def syntax(self, self_type: str = "Self", crate: Crate | None = None) -> Syntax:
        return Syntax(self.release, crate or self.crate, self.imports, self_type)

    def text(self) -> str:
        paths = self.release.paths.items()
        exports = sorted((len(path), path, key) for key, each in paths for path in each if path[0] == self.crate.name)
        for _, path, key in exports:
            if key[1] in TYPES | {"trait"} and path == self.release.public_path(key):
                self.imports.name(path)
        values: dict[str, list[tuple[str, Json]]] = defaultdict(list)
        named_only = []
        for _, path, key in exports:
            if key not in self.release.definitions:
                named_only.append(path)
                continue
            crate, item = self.release.definitions[key]
            is_first = crate is self.crate and path == self.release.public_path(key)
            if is_first and key[1] in ("function", "constant", "static"):
                values["::".join(path[:-1])].append((path[-1], item))
            elif is_first and key[1] == "trait":
                self.trait(self.imports.name(path), item["inner"]["trait"])
            elif is_first and key[1] in TYPES:
                self.definition(self.imports.name(path), item)
            elif key[1] in TYPES:
                generics = self.syntax(crate=crate).generics(item["inner"][key[1]]["generics"])
                first = self.imports.name(self.release.public_path(key)) + generics.parameters()
                self.traits[first, generics].append(f"Same<{'::'.join(path)}{generics.parameters()}>")
            else:
                named_only.append(path)
        for module, items in values.items():
            self.values(f"in {module}", module, self.syntax(), Generics(), items)
        self.implementations()
        for (name, generics), traits in self.traits.items():
            if public := sorted({trait for trait in traits if not has_private_type(trait)}):
                self.lines.append(wrapped(f"implements!({name} {{ ", public, f" }}{generics.suffix()});", " + "))
        return "\n".join([f"mod {self.short} {{", *self.imports.lines(named_only), *self.lines, "}"])

    def fields(self, kind: str, shape: Json, is_open: bool) -> str:
        """Prints the fields of a struct or variant. `..` says that programs cannot list all of them."""
        if shape is None:
            return " {  } .." if is_open else ""
        numbers = shape if kind == "tuple" else shape["fields"]
        is_open = is_open or None in numbers or (kind != "tuple" and shape["has_stripped_fields"])
        items = [self.crate.item(number) for number in numbers if number is not None]
        types = {item["name"]: self.syntax().type(item["inner"]["struct_field"]) for item in items}
        if kind == "tuple" and not is_open:
            return f"({', '.join(types.values())})"
        return wrapped(" { ", [f"{name}: {it}" for name, it in types.items()], " } .." if is_open else " }")

    def definition(self, name: str, item: Json) -> None:
        (kind, it), is_open = variant(item["inner"]), "non_exhaustive" in item["attrs"]
        generics = self.syntax().generics(it["generics"])
        start = f"{self.short}, {name}{generics.parameters()}"
        if kind == "type_alias":
            self.traits[name + generics.parameters(), generics].append(f"Same<{self.syntax().type(it['type'])}>")
        elif kind == "struct":
            fields = self.fields(*variant(it["kind"]), is_open)
            if fields != " {  } ..":
                self.lines.append(f"fields!({start}, [{fields.strip()}]{generics.suffix()});")
        else:
            items = map(self.crate.item, it["variants"])
            variants = [each["name"] + self.fields(*variant(each["inner"]["variant"]["kind"]), False) for each in items]
            rest = " .." if it["has_stripped_variants"] or is_open else ""
            self.lines.append(wrapped(f"variants!({start}, [{{ ", variants, f" }}{rest}]{generics.suffix()});"))

    def values(self, head: str, owner: str, syntax: Syntax, outer: Generics, items: Iterable[tuple[str, Json]]) -> None:
        """Pins constants and plain functions by their type, and other functions by a caller with their signature."""
        typed = []
        for name, item in items:
            kind, it = variant(item["inner"])
            if kind != "function":
                typed.append(f"{name}: {syntax.type(it['type'])}")
                continue
            generics, inputs, output = syntax.signature(it)
            prefix = "const " if it["header"]["is_const"] else "async " if it["header"]["is_async"] else ""
            if not (prefix or generics.types or generics.bounds or "impl " in "".join([*inputs, output])):
                binder = generics.parameters() and f"for{generics.parameters()} "
                typed.append(f"{name}: {binder}fn({', '.join(inputs)}){output}")
                continue
            if has_private_type(" ".join([*inputs, output])):
                typed.append(f"{name}: _")
                continue
            self.callers += 1
            both, letters = outer + generics, "abcdefghijklmnop"[: len(inputs)]
            parameters = ", ".join(f"{letter}: {each}" for letter, each in zip(letters, inputs, strict=True))
            explicit = f"::<{', '.join(generics.types)}>" if generics.types else ""
            call = f"{owner}::{name}{explicit}({', '.join(letters)}){'.await' if prefix == 'async ' else ''}"
            self.lines.append(f"{prefix}fn f{self.callers}{both.parameters()}({parameters}){output}{both.where()} {{ {call} }}")
        if typed:
            self.lines.append(wrapped(f"values!({head} {{ ", typed, f" }}{outer.suffix()});"))

    def trait(self, name: str, it: Json) -> None:
        """Calls every method, and implements the trait with only what it requires."""
        generics = self.syntax("This").generics(it["generics"])
        bound = name + generics.parameters()
        generics += Generics(types=("This",), bounds=(f"This: {bound}",))
        items = [self.crate.item(number) for number in it["items"]]
        values = [(item["name"], item) for item in items if "assoc_type" not in item["inner"]]
        self.values("This", f"<This as {bound}>", self.syntax("This"), generics, values)
        if it["is_dyn_compatible"] and len(values) == len(items):
            own = self.syntax().generics(it["generics"])
            if {"outlives": "'static"} in it["bounds"]:
                own += Generics(bounds=tuple(f"{each}: 'static" for each in own.types))
            self.traits[f"dyn {bound}", own].append(bound)
        required, assumed = [], []
        for item in items:
            kind, member = variant(item["inner"])
            if kind == "assoc_type":
                required.append(f"type {item['name']} = This::{item['name']};")
                if member["bounds"]:
                    self.traits[f"This::{item['name']}", generics].append(self.syntax("This").bounds(member["bounds"]))
                    if "<Self>" in (bounds := self.syntax().bounds(member["bounds"])):
                        assumed.append(f"This::{item['name']}: {bounds}")
            elif kind == "assoc_const" and member["value"] is None:
                required.append(f"const {item['name']}: {self.syntax().type(member['type'])} = This::{item['name']};")
            elif kind == "function" and not member["has_body"]:
                own, inputs, output = self.syntax().signature(member)
                names = ("self" if each == "self" else "_" for each, _ in member["sig"]["inputs"])
                parameters = ", ".join(f"{each}: {typed}" for each, typed in zip(names, inputs, strict=True))
                required.append(f"fn {item['name']}{own.parameters()}({parameters}){output}{own.where()} {{ loop {{}} }}")
        if it["bounds"]:
            self.traits["This", generics].append(self.syntax("This").bounds(it["bounds"]))
            assumed.append(f"Self: {self.syntax().bounds(it['bounds']).replace('Self::', 'This::')}")
        generics += Generics(bounds=tuple(assumed))
        self.lines.append(f"struct Own{name}<This>(This);")
        self.lines.append(
            "\n    ".join([f"impl{generics.parameters()} {bound} for Own{name}<This>{generics.where()} {{", *required]) + " }"
        )

    def implementations(self) -> None:
        items = (item for item in self.crate.json["index"].values() if item["crate_id"] == 0 and "impl" in item["inner"])
        for it in (item["inner"]["impl"] for item in sorted(items, key=lambda item: item["id"])):
            is_ignored = it["trait"] and self.crate.key(it["trait"]["id"])[0][-1] in IGNORED_TRAITS
            if is_ignored or it["blanket_impl"] or it["is_negative"]:
                continue
            members = [self.crate.item(number) for number in it["items"]]
            owner = self.syntax().type(it["for"]).replace("'_", "'it")
            syntax = self.syntax(owner)
            generics = Generics(("'it",) if "'it" in owner else ()) + syntax.generics(it["generics"])
            if generics.types and (it["is_synthetic"] or not it["trait"]):
                # These impls need not repeat the bounds of the type's definition.
                _, definition = variant(self.crate.item(it["for"]["resolved_path"]["id"])["inner"])
                if (defined := syntax.generics(definition["generics"])).types == generics.types:
                    generics += Generics(bounds=defined.bounds)
            if has_private_type(owner + generics.where()):
                continue
            if it["trait"]:
                self.implementation(syntax, generics, it["trait"], members)
            else:
                self.values(owner, f"<{owner}>", syntax, generics, [(item["name"], item) for item in members])

    def implementation(self, syntax: Syntax, generics: Generics, trait: Json, members: list[Json]) -> None:
        name = self.crate.key(trait["id"])[0][-1]
        if name == "Deserialize" and not generics.types and generics.lifetimes == ("'de",):
            self.traits[syntax.self_type, Generics()].append(self.imports.name(("serde", "de", "DeserializeOwned")))
        else:
            types = ((item["name"], item["inner"].get("assoc_type")) for item in members)
            printed = syntax.path(trait, [f"{name} = {syntax.type(it['type'])}" for name, it in types if it])
            self.traits[syntax.self_type, generics].append(printed)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    release = Release(Path(sys.argv[1]))
    if not release.crates:
        sys.exit(f"{sys.argv[1]} has no file quorate_*.json")
    print("//! Uses every public item of this release. Generated by `tests/released/api.py`; do not edit.")
    for crate in release.crates:
        print("\n" + Module(release, crate).text())


if __name__ == "__main__":
    main()
