"""The deployment files, run by real systemd, Docker and Kubernetes in a virtual machine."""
