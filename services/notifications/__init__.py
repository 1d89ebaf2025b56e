"""SNS topics, and an inbox for mail from SMTP and SES."""
