//! Finds the floats that JSON cannot hold. serde_json writes them as `null`, which no float can be read from.

use serde::ser::{self, Error as _, Serialize, Serializer};
use serde_json::Error;

type Checked<T = ()> = Result<T, Error>;

/// A serializer that writes nothing, and fails at NaN or an infinity.
pub(super) struct FiniteCheck;

/// Methods that ignore their arguments and succeed with `$value`.
macro_rules! accept {
    ($value:expr => $output:ty: $($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> Checked<$output> {
            Ok($value)
        }
    )*};
}

/// Methods that check their last argument.
macro_rules! check_value {
    ($receiver:ty: $($method:ident($($argument:ty),*))*) => {$(
        fn $method<T: Serialize + ?Sized>(self: $receiver, $(_: $argument,)* value: &T) -> Checked {
            value.serialize(FiniteCheck)
        }
    )*};
}

macro_rules! compound {
    ($name:ident: $($methods:tt)*) => {
        impl ser::$name for FiniteCheck {
            type Ok = ();
            type Error = Error;

            check_value!(&mut Self: $($methods)*);
            accept!(() => (): end());
        }
    };
}

compound!(SerializeSeq: serialize_element());
compound!(SerializeTuple: serialize_element());
compound!(SerializeTupleStruct: serialize_field());
compound!(SerializeTupleVariant: serialize_field());
compound!(SerializeMap: serialize_key() serialize_value());
compound!(SerializeStruct: serialize_field(&str));
compound!(SerializeStructVariant: serialize_field(&str));

impl Serializer for FiniteCheck {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn serialize_f32(self, value: f32) -> Checked {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Checked {
        if value.is_finite() { Ok(()) } else { Err(Error::custom(format_args!("JSON cannot hold the float {value}"))) }
    }

    accept!(() => ():
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_none() serialize_unit() serialize_unit_struct(&str) serialize_unit_variant(&str, u32, &str)
    );
    accept!(Self => Self:
        serialize_seq(Option<usize>) serialize_map(Option<usize>)
        serialize_tuple(usize) serialize_tuple_struct(&str, usize) serialize_tuple_variant(&str, u32, &str, usize)
        serialize_struct(&str, usize) serialize_struct_variant(&str, u32, &str, usize)
    );
    check_value!(Self: serialize_some() serialize_newtype_struct(&str) serialize_newtype_variant(&str, u32, &str));
}
