//! Reads the JSON formats. Values are handled as source text, so numbers keep every digit and fields keep their order.

mod dumps;
pub(crate) mod dynamodb;
mod frames;
mod mongodb;
pub(crate) mod object;
pub(crate) mod pages;

use std::borrow::Cow;
use std::io::BufRead;

use crate::collector::Collector;
use crate::error::Stop;
use crate::limit::RecordLimit;
use crate::text::{NOT_UTF8, count_newlines};
use crate::{ImportFormat, ImportOptions, Location, Record, display_key};
use dumps::Dump;
use frames::{Frames, Kind};
use object::{Object, compact, string};
use pages::Pages;

pub(crate) fn read(
    text: impl BufRead,
    format: ImportFormat,
    options: &ImportOptions,
    limit: &RecordLimit<'_>,
    pages: &mut Pages,
    collector: &mut Collector<'_>,
) -> Result<(), Stop> {
    let key_fields = &options.key_fields[..];
    let is_dump = key_fields.is_empty();
    let items_name = if is_dump { Some("kvs") } else { (format == ImportFormat::DynamoDb).then_some("Items") };
    let mut frames = Frames::new(text, items_name, limit);
    let mut dump = Dump::new(options);
    while let Some(frame) = frames.next()? {
        let location = Location { element: frame.element, ..collector.at(frame.line) };
        match (frame.kind, parse(frame.bytes)) {
            (Kind::Broken(cause), _) => collector.add(location, Err(cause.to_owned()))?,
            (Kind::Page, Ok((_, page))) => pages.add(&page, location),
            (Kind::Page, Err((_, message))) => collector.add(location, Err(message))?,
            (Kind::Record, Err((lines_before, message))) => {
                collector.add(Location { line: location.line + lines_before, ..location }, Err(message))?;
            }
            (Kind::Record, Ok((json, object))) => {
                if let Err(message) = object.check_distinct_names() {
                    collector.add(location, Err(message))?;
                } else if format == ImportFormat::DynamoDb {
                    add_dynamodb_items(&object, key_fields, location, collector)?;
                } else if !is_dump {
                    let key = key_parts(&object, format, key_fields);
                    collector.add(location, key.map(|key| Record::from_fields(&key, compact(json))))?;
                } else if !dumps::is_empty_response(&object) {
                    collector.add(location, dump.record(&object, location))?;
                }
            }
        }
    }
    dump.finish()
}

/// An error comes with the number of lines that precede it in `bytes`.
fn parse(bytes: &[u8]) -> Result<(&str, Object<'_>), (u64, String)> {
    let json = str::from_utf8(bytes);
    let json = json.map_err(|error| (count_newlines(&bytes[..error.valid_up_to()]), NOT_UTF8.to_owned()))?;
    let object = serde_json::from_str(json).map_err(|error| {
        // The parser's position is relative to the record.
        let text = error.to_string();
        let cause = text.rsplit_once(" at line ").map_or(&*text, |(cause, _)| cause);
        (error.line().saturating_sub(1) as u64, format!("invalid JSON: {cause}"))
    })?;
    Ok((json, object))
}

/// Adds an item, or each item of a batch-write request.
fn add_dynamodb_items(
    object: &Object<'_>,
    key_fields: &[String],
    location: Location,
    collector: &mut Collector<'_>,
) -> Result<(), Stop> {
    let convert = |item: &Object<'_>| {
        let plain = dynamodb::unwrap_item(item)?;
        let key = key_parts(&Object::parse(&plain).unwrap_or_default(), ImportFormat::DynamoDb, key_fields)?;
        Ok(Record::from_fields(&key, plain.into_bytes()))
    };
    match dynamodb::batch_requests(object) {
        Ok(None) => collector.add(location, convert(object)),
        Ok(Some(requests)) => (1..)
            .zip(&requests)
            .try_for_each(|(element, request)| collector.add(Location { element, ..location }, convert(request))),
        Err(message) => collector.add(location, Err(message)),
    }
}

fn key_parts(object: &Object<'_>, format: ImportFormat, key_fields: &[String]) -> Result<Vec<String>, String> {
    let part = |field: &String| {
        let json = object.find(field)?.ok_or_else(|| format!("is missing; the record has {}", list_names(object)))?;
        let text = match json.as_bytes()[0] {
            b'n' => return Err("is null".to_owned()),
            b'[' => return Err("is an array".to_owned()),
            b'"' => string(json).map(Cow::into_owned).ok_or("is not valid Unicode")?,
            b'{' => {
                let inner = Object::parse(json).unwrap_or_default();
                let scalar = if format == ImportFormat::MongoDb { mongodb::scalar(&inner) } else { None };
                scalar
                    .ok_or_else(|| format!("is an object with {}; name a field as {field}.NAME", list_names(&inner)))?
            }
            _ => json.to_owned(),
        };
        if text.is_empty() { Err("is empty".to_owned()) } else { Ok(text) }
    };
    key_fields.iter().map(|field| part(field).map_err(|cause| format!("key field {field:?} {cause}"))).collect()
}

fn list_names(object: &Object<'_>) -> String {
    const NAMES_MAX: usize = 10;
    let names: Vec<String> = object.iter().take(NAMES_MAX).map(|(name, _)| display_key(name.as_bytes())).collect();
    let more = if object.iter().count() > NAMES_MAX { ", ..." } else { "" };
    if names.is_empty() { "no fields".to_owned() } else { names.join(", ") + more }
}
