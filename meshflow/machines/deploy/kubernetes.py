"""A StatefulSet of nodes, and the headless Service through which they find each other.

A pod gets a new address with each start, and a node resolves its seeds only once. So each pod waits until the Service
lists it, and then joins all pods that the Service lists. Of any two pods, the later one finds the earlier one.
"""

import json
import math
import re
import textwrap

from meshflow.config.amounts import memory_bytes
from meshflow.errors import UsageError
from meshflow.machines.deploy.launch import Launch
from meshflow.store.open import is_mongo

PORT = 4700
USER_ID = 10001
"""That of the `Containerfile`."""

_SLOTS = "2"
"""Without a number, a node would count all cores of its machine."""
_NAME = re.compile(r"[a-z]([a-z0-9-]{0,50}[a-z0-9])?")
"""A label of DNS that leaves room for the suffixes of pods and revisions."""
_TASK_SHARE = 0.9
_MIB = 1024 * 1024

_SCRIPT = """\
set -eu
# Kubernetes opens volumes to the group, and a node accepts only a private key and private folders.
install -m 600 /etc/meshflow/mesh.key "$MESHFLOW_KEY_FILE"
[ ! -d "$MESHFLOW_STATE_DIR" ] || chmod -R go= "$MESHFLOW_STATE_DIR"
trap 'exit 0' TERM
until pods=$(getent ahosts "$SERVICE" | cut -d ' ' -f 1 | sort -u); echo "$pods" | grep -qxF "$POD_IP"; do
  echo "waiting until the Service $SERVICE lists this pod" >&2
  sleep 1
done
bracketed() { case $1 in *:*) echo "[$1]" ;; *) echo "$1" ;; esac; }
for pod in $pods; do set -- "$@" "--join=$(bracketed "$pod"):$PORT"; done
if [ "$POD_NAME" = "$STORE_POD" ] && [ -z "${MESHFLOW_STORE__URL-}" ]; then set -- "$@" --store=embedded; fi
exec meshflow node "--name=$POD_NAME" "--bind=$(bracketed "$POD_IP"):$PORT" "$@"
"""

_MANIFEST = """\
# Put the key of the mesh into a Secret, then apply this file:
#   kubectl create secret generic {secret} --from-file=mesh.key="$(meshflow key make)"
#   kubectl apply -f FILE
#   kubectl exec {name}-0 -- meshflow status
apiVersion: v1
kind: Service
metadata:
  name: "{name}"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: meshflow
    app.kubernetes.io/instance: "{name}"
  ports:
    - name: mesh
      port: {port}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "{name}"
spec:
  serviceName: "{name}"
  replicas: {replicas}
  podManagementPolicy: Parallel
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: meshflow
      app.kubernetes.io/instance: "{name}"
  template:
    metadata:
      labels: *labels
    spec:
      # SIGTERM drains the node: running tasks have ten minutes to finish.
      terminationGracePeriodSeconds: 600
      # The variables for a Service such as meshflow-web would be taken for settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: {user}
        runAsGroup: {user}
        fsGroup: {user}
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {{type: RuntimeDefault}}
      containers:
        - name: node
          image: {image}
          imagePullPolicy: IfNotPresent
          command:
            - sh
            - -c
            - |
{script}
            - sh
          args: {args}
          env:
            - {{name: POD_NAME, valueFrom: {{fieldRef: {{fieldPath: metadata.name}}}}}}
            - {{name: POD_IP, valueFrom: {{fieldRef: {{fieldPath: status.podIP}}}}}}
            - {{name: SERVICE, value: "{name}"}}
            - {{name: PORT, value: "{port}"}}
            - {{name: STORE_POD, value: "{store_pod}"}}
            - {{name: MESHFLOW_MESH__NAME, value: {mesh}}}
            - {{name: MESHFLOW_KEY_FILE, value: /run/meshflow/mesh.key}}
            - {{name: MESHFLOW_STATE_DIR, value: /var/lib/meshflow/state}}
            - name: MESHFLOW_STORE__URL
              valueFrom:
                secretKeyRef: {{name: "{secret}", key: store-url, optional: true}}
          ports:
            - {{name: mesh, containerPort: {port}}}
          # There is no probe for liveness: the mesh goes on without a silent node, and a restart would end its tasks.
          readinessProbe:
            tcpSocket: {{port: mesh}}
            periodSeconds: 5
          resources: {resources}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {{drop: [ALL]}}
          volumeMounts:
            - {{name: secret, mountPath: /etc/meshflow, readOnly: true}}
            - {{name: key, mountPath: /run/meshflow}}
            - {{name: state, mountPath: /var/lib/meshflow}}
            - {{name: shm, mountPath: /dev/shm}}
      volumes:
        - name: secret
          secret:
            secretName: "{secret}"
            defaultMode: 288  # 0440
        - name: key
          emptyDir: {{medium: Memory}}
        - name: shm  # Otherwise it has 64 MB.
          emptyDir: {{medium: Memory}}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: {storage}
"""

_REFUSED = {
    **dict.fromkeys(("--bind", "--advertise"), "each node has the address of its pod"),
    **dict.fromkeys(("--lifetime", "--idle"), "Kubernetes would start the node again"),
    "--key-file": "the key comes from a Secret; name that with --secret",
    "--config": "the pods do not have this file; put it into the image",
}


def manifest(launch: Launch, image: str, replicas: int, secret: str, storage_bytes: int) -> str:
    """The two objects. They are named by `--name`. The first pod keeps the store, unless the options name another.

    Raises:
        UsageError: an option makes no sense in a pod, or Kubernetes would refuse a name.
    """
    launch.refuse(_REFUSED)
    name, store, slots = launch.value("--name", "meshflow"), launch.value("--store"), launch.value("--slots", _SLOTS)
    secret = secret or f"{name}-key"
    if not _NAME.fullmatch(name) or not re.fullmatch(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?", secret):
        wrong = secret if _NAME.fullmatch(name) else name
        raise UsageError(f"{wrong!r} is no name for Kubernetes; expected up to 52 small letters, digits and '-'")
    if not re.fullmatch(r"[!-~]+", image):
        raise UsageError(f"{image!r} is no image; expected a name such as registry.example.org/lab/meshflow:1")
    if store and not is_mongo(store):
        raise UsageError("pods cannot share the file of --store; leave it out, and the first pod keeps the store")
    limits = {}
    if memory := launch.value("--memory"):
        limits["memory"] = f"{math.ceil(memory_bytes(memory) / _TASK_SHARE / _MIB)}Mi"
    if int(gpus := launch.value("--gpus", "0")):
        limits["nvidia.com/gpu"] = gpus
    words = [f"--slots={slots}", *launch.without("--name", "--slots", "--mesh").words()]
    return _MANIFEST.format(
        name=name,
        secret=secret,
        port=PORT,
        user=USER_ID,
        replicas=replicas,
        image=_flow(image),
        script=textwrap.indent(_SCRIPT, " " * 14).rstrip(),
        args=_flow([word.replace("$", "$$") for word in words]),  # Kubernetes replaces `$(NAME)`.
        store_pod="" if store or launch.value("--join") else f"{name}-0",
        mesh=_flow(launch.value("--mesh", "default")),
        resources=_flow({"requests": {"cpu": slots}} | ({"limits": limits} if limits else {})),
        storage=f"{math.ceil(storage_bytes / _MIB)}Mi",
    )


def _flow(value: object) -> str:
    """JSON is YAML, except for its way to escape characters beyond U+FFFF."""
    text = json.dumps(value, ensure_ascii=False)
    return "".join(each if each.isprintable() else f"\\U{ord(each):08x}" for each in text)
