apiVersion: v2
name: quorate
description: An etcd-compatible key-value store
version: 1.0.0-rc.3
# From this version on, a StatefulSet has a policy for its volumes.
kubeVersion: ">=1.27.0-0"
