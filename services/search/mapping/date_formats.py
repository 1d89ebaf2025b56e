"""OpenSearch's named date formats. Each also exists with the prefix `strict_`, which requires padded numbers."""

ISO_FORMATS = (
    "date_optional_time", "date_optional_time_nanos", "date_time", "iso8601", "rfc3339_lenient",
    "dateOptionalTime", "strictDateOptionalTime", "dateTime", "strictDateTime",  # These are from Elasticsearch 7.
)  # fmt: skip
"""The formats that accept a timestamp of ISO 8601 with any number of its components."""

NAMED_FORMATS = {
    "basic_date": "yyyyMMdd",
    "basic_date_time": "yyyyMMdd'T'HHmmss.SSSXXX",
    "basic_date_time_no_millis": "yyyyMMdd'T'HHmmssXXX",
    "basic_ordinal_date": "yyyyDDD",
    "basic_ordinal_date_time": "yyyyDDD'T'HHmmss.SSSXXX",
    "basic_ordinal_date_time_no_millis": "yyyyDDD'T'HHmmssXXX",
    "basic_t_time": "'T'HHmmss.SSSXXX",
    "basic_t_time_no_millis": "'T'HHmmssXXX",
    "basic_time": "HHmmss.SSSXXX",
    "basic_time_no_millis": "HHmmssXXX",
    "basic_week_date": "YYYY'W'wwe",
    "basic_week_date_time": "YYYY'W'wwe'T'HHmmss.SSSXXX",
    "basic_week_date_time_no_millis": "YYYY'W'wwe'T'HHmmssXXX",
    "date": "yyyy-MM-dd",
    "date_hour": "yyyy-MM-dd'T'HH",
    "date_hour_minute": "yyyy-MM-dd'T'HH:mm",
    "date_hour_minute_second": "yyyy-MM-dd'T'HH:mm:ss",
    "date_hour_minute_second_fraction": "yyyy-MM-dd'T'HH:mm:ss.SSS",
    "date_hour_minute_second_millis": "yyyy-MM-dd'T'HH:mm:ss.SSS",
    "date_time_no_millis": "yyyy-MM-dd'T'HH:mm:ssXXX",
    "hour": "HH",
    "hour_minute": "HH:mm",
    "hour_minute_second": "HH:mm:ss",
    "hour_minute_second_fraction": "HH:mm:ss.SSS",
    "hour_minute_second_millis": "HH:mm:ss.SSS",
    "ordinal_date": "yyyy-DDD",
    "ordinal_date_time": "yyyy-DDD'T'HH:mm:ss.SSSXXX",
    "ordinal_date_time_no_millis": "yyyy-DDD'T'HH:mm:ssXXX",
    "t_time": "'T'HH:mm:ss.SSSXXX",
    "t_time_no_millis": "'T'HH:mm:ssXXX",
    "time": "HH:mm:ss.SSSXXX",
    "time_no_millis": "HH:mm:ssXXX",
    "week_date": "YYYY-'W'ww-e",
    "week_date_time": "YYYY-'W'ww-e'T'HH:mm:ss.SSSXXX",
    "week_date_time_no_millis": "YYYY-'W'ww-e'T'HH:mm:ssXXX",
    "weekyear": "YYYY",
    "weekyear_week": "YYYY-'W'ww",
    "weekyear_week_day": "YYYY-'W'ww-e",
    "year": "yyyy",
    "year_month": "yyyy-MM",
    "year_month_day": "yyyy-MM-dd",
}
"""The other formats, as patterns of Java's `DateTimeFormatter`."""
