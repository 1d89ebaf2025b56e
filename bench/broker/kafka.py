"""Three Apache Kafka nodes (combined broker and controller), run from the JARs that Maven copies to build/kafka."""

import subprocess
from pathlib import Path

from tests.unit.free_ports import free_block

LIBRARIES = Path("build/kafka/lib")
HEAP = "-Xmx1G"


class KafkaBrokers:
    """A Kafka cluster with replication factor 3, `min.insync.replicas=2` and, as is Kafka's default, no fsync."""

    def __init__(self, folder: Path) -> None:
        base = free_block()
        ports = [(base + 2 * number, base + 2 * number + 1) for number in range(3)]
        self.bootstrap = ",".join(f"127.0.0.1:{port}" for port, _ in ports)
        voters = ",".join(f"{number}@127.0.0.1:{port}" for number, (_, port) in enumerate(ports, 1))
        self.processes: list[subprocess.Popen[bytes]] = []
        for number, (port, controller) in enumerate(ports, 1):
            data = folder / f"kafka-{number}"
            data.mkdir(parents=True)
            properties = {
                "process.roles": "broker,controller",
                "node.id": str(number),
                "controller.quorum.voters": voters,
                "controller.listener.names": "CONTROLLER",
                "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}",
                "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
                "inter.broker.listener.name": "PLAINTEXT",
                "log.dirs": str(data / "logs"),
                "default.replication.factor": "3",
                "min.insync.replicas": "2",
                "offsets.topic.replication.factor": "3",
                "transaction.state.log.replication.factor": "3",
                "group.initial.rebalance.delay.ms": "0",
            }
            config = data / "server.properties"
            config.write_text("".join(f"{name}={value}\n" for name, value in properties.items()))
            java = ["java", HEAP, "-cp", f"{LIBRARIES}/*"]
            subprocess.run(
                [*java, "kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qk", "-c", str(config)],
                check=True,
                stdout=subprocess.DEVNULL,
            )
            with (data / "out.log").open("wb") as log:
                self.processes.append(subprocess.Popen([*java, "kafka.Kafka", str(config)], stdout=log, stderr=log))

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def close(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()
