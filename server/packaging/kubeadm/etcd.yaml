# Makes kubeadm run Quorate's image in its etcd pods: `kubeadm init --patches FOLDER`, with the folder of this file. Each
# `join` and `upgrade` needs the flag too. server/docs/kubernetes.md has a setting that kubeadm remembers.
spec:
  containers:
    - name: etcd
      # `kubeadm upgrade` reads the tag as a version.
      image: localhost/quorate/etcd:v1.0.0-rc.3
      # The image is loaded on the host, not pulled.
      imagePullPolicy: Never
