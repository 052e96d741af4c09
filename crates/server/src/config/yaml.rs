//! Parses YAML (and therefore JSON) into a tree with line numbers, resolving aliases, merge keys and tags.
//!
//! Nesting and the size after alias expansion are limited, so a small file cannot use much memory or stack.

use base64::Engine as _;
use granit_parser::{Event, Parser, ScalarStyle, StrInput, Tag};
use quorate_interop::literal;
use std::collections::{HashMap, HashSet};
use std::fmt;

const DEPTH_MAX: usize = 16;

/// Limit on the data that anchors and aliases copy.
const COPIED_BYTES_MAX: usize = 4 << 20;

/// An error or warning about one line of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Counted from 1.
    pub line: usize,
    /// A one-line description.
    pub text: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.line, self.text)
    }
}

/// A value and its position.
#[derive(Clone)]
pub struct Node {
    pub value: Value,
    /// For a mapping's value, the line of its key.
    pub line: usize,
    /// Whether this node or one inside it defines an anchor.
    pub has_anchor: bool,
}

/// Scalars stay text: the flag they set decides their type.
#[derive(Clone)]
pub enum Value {
    Null,
    Scalar(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

impl Node {
    /// Approximate memory use, or `None` if the node has more than `levels` levels below it.
    fn bytes(&self, levels: usize) -> Option<usize> {
        let child = |node: &Node| node.bytes(levels.checked_sub(1)?);
        let contents: Option<usize> = match &self.value {
            Value::Null => Some(0),
            Value::Scalar(text) => Some(text.len()),
            Value::List(items) => items.iter().map(child).sum(),
            Value::Map(fields) => fields.iter().map(|(key, node)| Some(key.len() + child(node)?)).sum(),
        };
        Some(size_of::<Self>() + contents?)
    }
}

/// Decodes UTF-8, or UTF-16 that starts with a byte order mark.
pub fn decode(bytes: &[u8]) -> Result<String, Problem> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed || text.contains('\0') {
        let line = text.split(['\0', char::REPLACEMENT_CHARACTER]).next().unwrap_or_default().split('\n').count();
        return Err(problem(line, "this is neither UTF-8 nor UTF-16 with a byte order mark; save the file as UTF-8"));
    }
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Parses the file's one document. Empty documents around it are skipped.
pub fn parse(text: &str) -> Result<Node, Problem> {
    let mut loader = Loader { parser: Parser::new_from_str(text), anchors: HashMap::new(), copied_bytes: 0 };
    let mut root = Node { value: Value::Null, line: 1, has_anchor: false };
    loop {
        match loader.next()? {
            (Event::StreamEnd { .. }, _) => return Ok(root),
            (Event::DocumentStart { .. }, line) => match loader.node(0)? {
                None | Some(Node { value: Value::Null, .. }) => {}
                Some(document) if matches!(root.value, Value::Null) => root = document,
                Some(_) => return Err(problem(line, "a configuration file must contain only one YAML document")),
            },
            _ => {}
        }
    }
}

/// Parses a whole number. Helm and `jq` write large ones as floats, such as `8.589934592e+09`.
pub fn integer(text: &str) -> Option<i128> {
    let text = text.replace('_', "");
    let float = || text.parse::<f64>().ok().filter(|number| number.fract() == 0.0).map(|number| number as i128);
    literal::parse_integer(&text).or_else(float)
}

/// Parses a boolean of YAML 1.1, the version that etcd reads.
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" => Some(true),
        "false" | "no" | "off" | "n" => Some(false),
        _ => None,
    }
}

fn problem(line: usize, text: impl Into<String>) -> Problem {
    Problem { line, text: text.into() }
}

fn too_deep(line: usize) -> Problem {
    problem(line, format!("values are nested more than {DEPTH_MAX} levels deep"))
}

struct Loader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: HashMap<usize, Node>,
    copied_bytes: usize,
}

impl<'a> Loader<'a> {
    /// The next event and its line.
    fn next(&mut self) -> Result<(Event<'a>, usize), Problem> {
        match self.parser.next_event() {
            Some(Ok((event, span))) => Ok((event, span.start.line())),
            Some(Err(error)) => {
                let line = error.marker().line();
                let column = error.marker().col() + 1;
                Err(problem(line, format!("invalid YAML: {} (column {column})", error.info())))
            }
            None => Err(problem(1, "invalid YAML: unexpected end of file")),
        }
    }

    /// The next node, or `None` at the end of the enclosing collection.
    fn node(&mut self, depth: usize) -> Result<Option<Node>, Problem> {
        let (event, line) = loop {
            match self.next()? {
                (Event::SequenceEnd { .. } | Event::MappingEnd { .. }, _) => return Ok(None),
                (event, line) if event.is_node() => break (event, line),
                // Comments, if another crate in the build has enabled them.
                _ => {}
            }
        };
        if depth > DEPTH_MAX {
            return Err(too_deep(line));
        }
        let anchors_before = self.anchors.len();
        let value = match &event {
            Event::Scalar { value, style, tag, .. } => scalar(value, *style, tag.as_deref(), line)?,
            Event::SequenceStart { .. } => {
                Value::List(std::iter::from_fn(|| self.node(depth + 1).transpose()).collect::<Result<_, _>>()?)
            }
            Event::MappingStart { .. } => Value::Map(self.mapping(depth + 1)?),
            _ => {
                let target = event.alias_id().and_then(|id| self.anchors.get(&id));
                let target = target.ok_or_else(|| problem(line, "an alias refers to a value that contains it"))?;
                copy(target, &mut self.copied_bytes, depth, line)?.value
            }
        };
        let mut node = Node { value, line, has_anchor: false };
        if let Some(id) = event.anchor_id() {
            self.anchors.insert(id, copy(&node, &mut self.copied_bytes, depth, line)?);
        }
        node.has_anchor = self.anchors.len() > anchors_before;
        Ok(Some(node))
    }

    /// A mapping's own keys override merged ones, and an earlier merge overrides a later one.
    fn mapping(&mut self, depth: usize) -> Result<Vec<(String, Node)>, Problem> {
        let mut fields = Vec::new();
        let mut merges = Vec::new();
        while let Some(Node { value: key, line, .. }) = self.node(depth)? {
            let Value::Scalar(key) = key else { return Err(problem(line, "a key must be a string")) };
            let node = self.node(depth)?.ok_or_else(|| problem(line, "invalid YAML: a value is missing"))?;
            match node {
                Node { value: Value::List(sources), .. } if key == "<<" => merges.extend(sources),
                node if key == "<<" => merges.push(node),
                node => fields.push((key, Node { line, ..node })),
            }
        }
        let mut keys: HashSet<String> = fields.iter().map(|(key, _)| key.clone()).collect();
        for Node { value, line, .. } in merges {
            let Value::Map(merged) = value else {
                return Err(problem(line, "<< takes a mapping or a list of mappings"));
            };
            fields.extend(merged.into_iter().filter(|(key, _)| keys.insert(key.clone())));
        }
        Ok(fields)
    }
}

/// Clones a node for use at `depth`, within the limits.
fn copy(node: &Node, copied_bytes: &mut usize, depth: usize, line: usize) -> Result<Node, Problem> {
    *copied_bytes += node.bytes(DEPTH_MAX - depth).ok_or_else(|| too_deep(line))?;
    if *copied_bytes > COPIED_BYTES_MAX {
        return Err(problem(line, format!("aliases expand to more than {COPIED_BYTES_MAX} bytes")));
    }
    Ok(node.clone())
}

fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>, line: usize) -> Result<Value, Problem> {
    let is_null = matches!(style, ScalarStyle::Plain { .. }) && matches!(text, "" | "~" | "null" | "Null" | "NULL");
    match tag.and_then(|tag| tag.suffix_in_namespace("tag:yaml.org,2002:")).as_deref() {
        Some("null") => Ok(Value::Null),
        None if is_null => Ok(Value::Null),
        Some("binary") => {
            let bytes = base64::engine::general_purpose::STANDARD.decode(text.split_whitespace().collect::<String>());
            let text = bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok());
            text.map(Value::Scalar).ok_or_else(|| problem(line, "a !!binary value must be base64 of UTF-8 text"))
        }
        _ => Ok(Value::Scalar(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(node: &Node) -> String {
        match &node.value {
            Value::Null => "~".to_owned(),
            Value::Scalar(text) => text.clone(),
            Value::List(items) => format!("[{}]", items.iter().map(render).collect::<Vec<_>>().join(" ")),
            Value::Map(fields) => {
                let fields: Vec<_> = fields.iter().map(|(key, node)| format!("{key}={}", render(node))).collect();
                format!("({})", fields.join(" "))
            }
        }
    }

    fn load(text: &str) -> String {
        parse(text).map_or_else(|problem| problem.to_string(), |node| render(&node))
    }

    #[test]
    fn syntax() {
        for (text, expected) in [
            ("a:\tb\t# comment\r\nc:\t-1\r\n", "(a=b c=-1)"),
            ("%YAML 1.1\n---\na: b\n...\n---\n# end\n", "(a=b)"),
            ("{\n\t\"a\":\t\"b\\/c\",\n\t\"d\":null\n}", "(a=b/c d=~)"),
            ("a: [\n  b,\n  c,\n]\nd: 'e,\nf'", "(a=[b c] d=e, f)"),
            ("a: >-\n  b,\n  c\n? d\n: |-\n  e\n", "(a=b, c d=e)"),
            ("a: !!str null\nb: !!null ''\nc: !!binary eA==\nd: !!int '5'", "(a=null b=~ c=x d=5)"),
            ("a: &x [1]\nb: *x\nc: &x 2\nd: *x", "(a=[1] b=[1] c=2 d=2)"),
            ("a: &x {k: 1, l: 1}\nb: {<<: [*x, {l: 2, m: 2}], k: 3}", "(a=(k=1 l=1) b=(k=3 l=1 m=2))"),
            ("a: &x [*x]", "1: an alias refers to a value that contains it"),
            ("<<: 1", "1: << takes a mapping or a list of mappings"),
        ] {
            assert_eq!(load(text), expected, "{text}");
        }
    }

    #[test]
    fn alias_expansion_is_limited() {
        let chain = |width: usize| {
            let level = |n: usize| format!("k{n}: &a{n} [{}]\n", format!("*a{}, ", n - 1).repeat(width));
            load(&format!("k0: &a0 x\n{}", (1..40).map(level).collect::<String>()))
        };
        assert!(chain(10).ends_with("aliases expand to more than 4194304 bytes"));
        assert!(chain(1).ends_with("nested more than 16 levels deep"));
        assert!(load(&"- ".repeat(100_000)).ends_with("nested more than 16 levels deep"));
    }

    #[test]
    fn encodings() {
        let marked = "\u{feff}a: é";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
        for bytes in [marked.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).unwrap(), "a: é");
        }
        assert_eq!(decode(b"a: b\nc: \xe9\n").unwrap_err().line, 2);
        assert!(decode(b"\xff\xfea").is_err());
    }
}
