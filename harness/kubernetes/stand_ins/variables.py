"""The environment variables that a kubelet gives to a container."""

import re

from harness.kubernetes.stand_ins.api import Api, Object
from harness.kubernetes.stand_ins.volumes import read_data


def expand(text: str, variables: dict[str, str]) -> str:
    """Replace each `$(NAME)` that is defined, and each `$$` by `$`."""

    def replace(match: re.Match[str]) -> str:
        return "$" if match[0] == "$$" else variables.get(match[1], match[0])

    return re.sub(r"\$\$|\$\((\w+)\)", replace, text)


def variables_of(container: Object, pod: Object, address: str, api: Api) -> dict[str, str] | None:
    """Return the variables of a container, or None while a Secret lacks one of them."""
    if container.get("envFrom"):
        raise NotImplementedError("the stand-ins lack envFrom")
    namespace = pod["metadata"]["namespace"]
    fields = {
        "metadata.name": pod["metadata"]["name"],
        "metadata.namespace": namespace,
        "status.podIP": address,
    }
    if not (api_service := api.find("services", "default", "kubernetes")):
        return None
    variables = {
        "KUBERNETES_SERVICE_HOST": api_service["spec"]["clusterIP"],
        "KUBERNETES_SERVICE_PORT": str(api_service["spec"]["ports"][0]["port"]),
    }
    for variable in container.get("env", ()):
        source = variable.get("valueFrom")
        if source is None:
            value = expand(variable.get("value", ""), variables)
        elif reference := source.get("secretKeyRef"):
            data = read_data(api, "secrets", namespace, reference["name"]) or {}
            if reference["key"] not in data:
                return None
            value = data[reference["key"]].decode()
        else:
            value = fields[source["fieldRef"]["fieldPath"]]
        variables[variable["name"]] = value
    return variables
