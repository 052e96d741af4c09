//! Which characters Go prints as they are.

use unicode_properties::GeneralCategoryGroup::{Other, Separator};
use unicode_properties::UnicodeGeneralCategory as _;

/// `strconv.IsPrint`: letters, marks, numbers, punctuation, symbols and the ASCII space.
#[inline]
pub fn is_printable(character: char) -> bool {
    if character.is_ascii() {
        return !character.is_ascii_control();
    }
    !matches!(character.general_category_group(), Separator | Other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_with_combining_marks_is_printable_and_invisible_characters_are_not() {
        assert!("e\u{301} हिन्दी ที่นี่ €𝄞".chars().all(is_printable));
        assert!(!"\t\u{85}\u{a0}\u{ad}\u{200b}\u{202e}\u{2028}\u{e000}\u{10ffff}".chars().any(is_printable));
    }
}
