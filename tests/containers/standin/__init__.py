"""A stand-in for Kubernetes, which runs a manifest as it is.

Servers, scripts, packets and faults are real. The controller, the kubelet, Services, DNS and kubectl are small models.
It must run as root in network, mount and process namespaces of its own, which have no route out: see test_scenes.py.

- `kubectl` carries out the manual's commands on a `cluster`, which keeps the pods of its StatefulSets running.
- A `pod` has one container, with the files of an `image`.
- `network` connects the pods and their Services, and `dns` names them.
"""
