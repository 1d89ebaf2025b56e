"""The send operations of Amazon SES."""
