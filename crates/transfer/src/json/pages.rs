//! Notices that the input has only some pages of a DynamoDB scan, or of a range that etcdctl read with `--limit`.

use super::object::Object;
use crate::Location;
use crate::collector::Collector;

/// What the responses of all files say about each other.
#[derive(Debug, Default)]
pub(crate) struct Pages {
    has_final_page: bool,
    /// The latest response that says that more keys follow.
    last_continued: Option<Location>,
    /// The most keys that one of those has counted in its range. DynamoDB does not tell.
    announced_keys: u64,
}

impl Pages {
    /// Takes what is left of a response without its records.
    pub(super) fn add(&mut self, page: &Object<'_>, location: Location) {
        let has_field = |name| page.get(name).is_some_and(|json| json != "null");
        if has_field("LastEvaluatedKey") || has_field("NextToken") || page.get("more") == Some("true") {
            self.last_continued = Some(location);
            // The HTTP gateway writes numbers as strings.
            let count = page.get("count").and_then(|json| json.trim_matches('"').parse().ok());
            self.announced_keys = self.announced_keys.max(count.unwrap_or(0));
        } else {
            self.has_final_page = true;
        }
    }

    /// Adds a problem if a page is known to be missing.
    pub fn check_complete(&self, collector: &mut Collector<'_>) {
        let is_complete = self.has_final_page && collector.record_count() >= self.announced_keys;
        if let Some(location) = self.last_continued.filter(|_| !is_complete) {
            let message = "this response has more pages, which are not in the input; add them, or pass \
                           --allow-incomplete to import only this part";
            collector.problems.push(location.describe(&collector.file_names), message.to_owned());
        }
    }
}
