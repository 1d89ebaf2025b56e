# The settings of Flink. Windows.java adds the S3 endpoint and region.
execution.checkpointing.interval: 5 s
execution.checkpointing.dir: s3://checkpoints/flink
execution.checkpointing.externalized-checkpoint-retention: RETAIN_ON_CANCELLATION
# A restored job deletes the checkpoint that it started from once it has a newer one.
execution.state-recovery.claim-mode: CLAIM

s3.path.style.access: true
s3.aws.credentials.provider: com.amazonaws.auth.EnvironmentVariableCredentialsProvider
security.delegation.tokens.enabled: false

# Runs Flink in one process that listens only on loopback.
execution.target: local
parallelism.default: 2
jobmanager.bind-host: 127.0.0.1
taskmanager.bind-host: 127.0.0.1
rest.address: 127.0.0.1
rest.bind-address: 127.0.0.1
rest.bind-port: 0
