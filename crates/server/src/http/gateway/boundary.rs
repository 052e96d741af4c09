//! Finds where one JSON value ends in a byte stream. serde_json cannot resume parsing when more input arrives.

/// Finds the end of a value that arrives in chunks, scanning each byte once. Does not validate the value.
#[derive(Debug, Default)]
pub struct EndFinder {
    /// The number of bytes scanned so far.
    offset: usize,
    depth: usize,
    deepest: usize,
    /// Whether anything but whitespace has been scanned.
    pub started: bool,
    in_string: bool,
    escaped: bool,
}

impl EndFinder {
    /// Returns how deeply arrays and objects are nested in the first value of `text`.
    pub fn nesting(text: &[u8]) -> usize {
        let mut finder = Self::default();
        finder.find(text);
        finder.deepest
    }

    /// Returns the length of the first value, including leading whitespace, once it is complete.
    pub fn find(&mut self, text: &[u8]) -> Option<usize> {
        while let Some(&byte) = text.get(self.offset) {
            self.offset += 1;
            if self.in_string {
                match byte {
                    _ if self.escaped => self.escaped = false,
                    b'\\' => self.escaped = true,
                    b'"' => self.in_string = false,
                    _ => {}
                }
                if self.in_string || self.depth > 0 {
                    continue;
                }
                return Some(self.offset);
            }
            match byte {
                b' ' | b'\t' | b'\r' | b'\n' if !self.started => continue,
                // Whitespace terminates a top-level number or literal.
                b' ' | b'\t' | b'\r' | b'\n' if self.depth == 0 => return Some(self.offset),
                b'"' => self.in_string = true,
                b'{' | b'[' => {
                    self.depth += 1;
                    self.deepest = self.deepest.max(self.depth);
                }
                b'}' | b']' => {
                    self.depth = self.depth.saturating_sub(1);
                    if self.depth == 0 {
                        return Some(self.offset);
                    }
                }
                _ => {}
            }
            self.started = true;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_value_is_found_for_any_chunk_size() {
        let text = br#" {"a":"}\"","b":[{}]} "x\"" 12 {}"#;
        let expected = [r#" {"a":"}\"","b":[{}]}"#.len(), r#" "x\"""#.len(), " 12 ".len(), "{}".len()];
        for step in 1..text.len() {
            let mut ends = Vec::new();
            let mut rest = &text[..];
            let mut end = EndFinder::default();
            let mut received = 0;
            while received < rest.len() {
                received = (received + step).min(rest.len());
                while let Some(length) = end.find(&rest[..received]) {
                    ends.push(length);
                    rest = &rest[length..];
                    end = EndFinder::default();
                    received -= length;
                }
            }
            assert_eq!(ends, expected, "chunk size {step}");
        }
        assert_eq!(EndFinder::default().find(b"{\"a\":1"), None);
    }
}
