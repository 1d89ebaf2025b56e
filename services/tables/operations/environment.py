"""The additional variables with which pyiceberg reaches a cluster that has TLS."""

import json
import ssl
from collections.abc import Mapping
from pathlib import Path

from cluster.deployment.topology import ClientCertificate
from plugin.local.state import ClusterState, write_atomically


def derived_variables(
    state: ClusterState, variables: Mapping[str, str], certificate: ClientCertificate | None
) -> dict[str, str]:
    """Writes a configuration file and a CA bundle next to the client certificate, and returns their variables.

    pyiceberg reads a client certificate only from its configuration file, and pyarrow's S3 client reads its CAs only
    from SSL_CERT_FILE. Other programs read that variable too, so the bundle also contains the system's CAs.
    """
    if certificate is None:
        return {}
    home = Path(certificate.ca).with_name("pyiceberg")
    home.mkdir(mode=0o700, exist_ok=True)
    bundle = home / "ca-bundle.crt"
    system_file = ssl.get_default_verify_paths().cafile
    authority = Path(certificate.ca).read_bytes()
    system = Path(system_file).read_bytes() if system_file else b""
    write_atomically(bundle, system if authority in system else system + b"\n" + authority)
    paths = {"cert": certificate.certificate, "key": certificate.key}
    lines = "".join(f"        {name}: {json.dumps(path, ensure_ascii=False)}\n" for name, path in paths.items())
    write_atomically(home / ".pyiceberg.yaml", f"catalog:\n  default:\n    ssl:\n      client:\n{lines}")
    return {"PYICEBERG_HOME": str(home), "REQUESTS_CA_BUNDLE": str(bundle), "SSL_CERT_FILE": str(bundle)}
