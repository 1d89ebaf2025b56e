"""The SQS operations that common clients send in place of others."""

from plugin.alternatives import Alternative

ALTERNATIVES = (
    Alternative("sqs", "DeleteMessage", "DeleteMessageBatch", "Spring Cloud AWS's listener", "DeleteMessage*"),
)
