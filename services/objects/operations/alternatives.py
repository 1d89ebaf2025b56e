"""The S3 operations that common clients send in place of others."""

from plugin.alternatives import Alternative

ALTERNATIVES = (
    Alternative("s3", "ListObjects", "ListObjectsV2", "`aws s3 ls`", "ListObjects*"),
    Alternative("s3", "ListObjectsV2", "ListObjects", "boto3's Bucket.objects", "ListObjects*"),
)
