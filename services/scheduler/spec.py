"""The scheduler's specification: ports, dependencies and environment variables."""

from cluster.spec import AWS_CREDENTIALS, EnvironmentVariable, PortSpec, ServiceSpec, StandardPort

SPEC = ServiceSpec(
    name="scheduler",
    protocols="EventBridge",
    service="services.scheduler.main:SchedulerService",
    config="services.scheduler.config:SchedulerConfig",
    aws_apis={"scheduler": "eventbridge"},
    aws_sdk_ids=("SCHEDULER",),
    processes=3,
    first_port=580,
    standard_port=7580,
    endpoints={"scheduler": ""},
    more_ports={
        "peer": PortSpec("scheduler.peer_listen", 1, 7581, is_inner=True),
        "eventbridge": PortSpec("scheduler.eventbridge_listen", 4, 7584, scheme="http://"),
    },
    has_members=True,
    needs={"scheduler.brokers": ("broker", "grpc")},
    hold_setting="scheduler.hold_http",
    refers_to=("broker", "notifications"),
    standard_ports=(StandardPort("scheduler", "eventbridge"),),
    aws_endpoint="eventbridge",
    environment=(
        EnvironmentVariable("ORRERY_SCHEDULER_ENDPOINTS", "scheduler"),
        EnvironmentVariable("AWS_ENDPOINT_URL_SCHEDULER", "eventbridge", takes_all=False),
        *AWS_CREDENTIALS,
    ),
    examples=("curl {scheduler}/v1/scheduler/schedules",),
    command="manage schedules and show their runs",
    is_optional=True,
)
