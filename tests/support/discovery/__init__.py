"""The servers through which nodes find each other, real or as stand-ins: etcd, DNS and Kubernetes."""
