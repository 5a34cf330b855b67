#!/bin/bash
# One node of the local cluster: `node.sh STATE NUMBER`. local.py prepares STATE, runs this script and connects eth0.
#
# The script enters control groups and namespaces of its own before it changes anything. All processes, mounts and
# interfaces of the node end with it. Node N has the address 10.200.0.N and its pods 10.201.N.0/24; services have 10.202.0.0/24.
set -euo pipefail
state=$1 number=$2
name=node-$number address=10.200.0.$number
own=$state/$name
hierarchies=$(findmnt -n -l -o TARGET -t cgroup,cgroup2)
export KUBECONFIG=$state/kubeconfig
export GOGC=400 # the programs collect garbage less often, which saves CPU time

enter_control_groups() {
    for hierarchy in $hierarchies; do
        group=$hierarchy/kbroker-$name
        mkdir -p "$group"
        for file in cpuset.cpus cpuset.mems; do
            if [ -e "$hierarchy/$file" ]; then cat "$hierarchy/$file" >"$group/$file"; fi
        done
        # Niceness counts only within a group, so the group gets the weight of the caller's.
        if [ -e "$group/cpu.shares" ]; then echo $((1024 >> ($(nice) > 0 ? $(nice) / 4 : 0))) >"$group/cpu.shares"; fi
        echo $$ >"$group/cgroup.procs"
    done
}

hide_the_host() {
    for hierarchy in $hierarchies; do mount --bind "$hierarchy/kbroker-$name" "$hierarchy"; done
    for folder in /run /var/log /var/lib; do mount -t tmpfs tmpfs $folder; done
    mkdir -p /var/lib/kubelet "$own/kubelet"
    mount --bind "$own/kubelet" /var/lib/kubelet
    # The kubelet writes these settings, and no namespace confines them. It gets copies.
    for setting in /proc/sys/vm/{overcommit_memory,panic_on_oom} /proc/sys/kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes}; do
        cat "$setting" >"/run/${setting##*/}"
        mount --bind "/run/${setting##*/}" "$setting"
    done
    mount --make-rshared /
    hostname "$name"
}

join_the_network() {
    retry ip link set eth0 up
    ip link set lo up
    ip address add "$address/24" dev eth0
    ip route add default dev eth0 src "$address"
    for other in "$state"/node-*; do
        if [ "$other" != "$own" ]; then ip route add "10.201.${other##*-}.0/24" via "10.200.0.${other##*-}"; fi
    done
    echo 1 >/proc/sys/net/ipv4/ip_forward
}

start_control_plane() {
    start etcd --data-dir "$state/etcd" --unsafe-no-fsync --log-level warn
    start kube-apiserver --advertise-address "$address" --etcd-servers http://127.0.0.1:2379 \
        --service-cluster-ip-range 10.202.0.0/24 --authorization-mode RBAC --client-ca-file "$state/ca.crt" \
        --tls-cert-file "$state/api.crt" --tls-private-key-file "$state/api.key" \
        --kubelet-client-certificate "$state/admin.crt" --kubelet-client-key "$state/admin.key" \
        --kubelet-preferred-address-types InternalIP --service-account-issuer https://kubernetes.default.svc \
        --service-account-key-file "$state/api.key" --service-account-signing-key-file "$state/api.key"
    retry kubectl get --raw /readyz
    start kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --root-ca-file "$state/ca.crt"
    start kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false
    start coredns -conf "$state/Corefile"
}

start_containerd() {
    mkdir /run/networks
    cat >/run/networks/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam":
    {"type": "host-local", "subnet": "10.201.$number.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
    cat >/run/containerd.toml <<END
version = 2
root = "$own/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:test"
disable_apparmor = true
restrict_oom_score_adj = true  # lowering it takes CAP_SYS_RESOURCE, which CI runners may lack
cni = {bin_dir = "/usr/lib/cni", conf_dir = "/run/networks"}
END
    start containerd --config /run/containerd.toml
    retry ctr version
    for archive in "$state"/*.tar; do ctr --namespace k8s.io images import "$archive"; done
}

start_kubelet() {
    cat >/run/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: "$state/ca.crt"}}
clusterDNS: [10.200.0.1]
clusterDomain: cluster.local
resolvConf: ""
cgroupDriver: cgroupfs
failSwapOn: false
volumePluginDir: /var/lib/kubelet/volume-plugins
# Changed secrets reach a pod within this time; the default is a minute.
syncFrequency: 5s
# Keeps pods and images when the host's disk is nearly full.
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
END
    retry kubectl get --raw /readyz
    # No test reads the containers' statistics, which the kubelet would collect every ten seconds.
    start kubelet --kubeconfig "$KUBECONFIG" --config /run/kubelet.yaml --node-ip "$address" --housekeeping-interval 1m \
        --node-labels "topology.kubernetes.io/zone=zone-$number"
    # The zeros keep kube-proxy from changing the kernel's connection tracking.
    start kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode nftables --cluster-cidr 10.201.0.0/16 \
        --conntrack-max-per-core 0 --conntrack-min 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
}

start() { "$@" >>"$state/logs/$name-$1.log" 2>&1 & }

# local.py has the time limit.
retry() { until "$@" >/dev/null 2>&1; do sleep 0.5; done; }

if [ $$ != 1 ] || [ "${3:-}" != isolated ]; then
    enter_control_groups
    exec unshare --cgroup --ipc --mount --net --pid --uts --mount-proc --fork --kill-child bash "$0" "$state" "$number" isolated
fi
hide_the_host
join_the_network
if [ "$number" = 1 ]; then start_control_plane; fi
start_containerd
start_kubelet
wait
