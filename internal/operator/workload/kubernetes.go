package workload

import "time"

// This file has two mixes of requests that imitate a Kubernetes API server. They come from a
// census: `scripts/kubernetes.sh census` has counted the requests of kube-apiserver 1.37.2, with
// three etcd endpoints, for censusSeconds. Each rate is written as the count divided by that time.
//
// A resource is one type of Kubernetes object, such as pods, and has a key prefix and a watch of
// its own. The comments in the mixes name the objects that the real requests were for. "Lease" with
// a capital and "event" are types of Kubernetes objects there, not etcd's leases and watch events.
//
// The mixes differ from the real requests in three ways:
//
//   - Keys and writes are spread evenly over the resources, so each write is seen by a watch.
//   - No key is attached to a lease.
//   - Lists use Range in place of RangeStream, which etcd lacks before 3.7.
const (
	censusSeconds = 300.0
	// An API server has a client for each resource and a few more, and each client connects to
	// every endpoint.
	kubernetesConnections = 207
	kubernetesWatches     = 62
)

// KubernetesIdle returns the load of an API server that has no clients other than health checks.
func KubernetesIdle() Mix {
	return Mix{
		Connections: kubernetesConnections, Watches: kubernetesWatches, Keys: 192, ValueBytes: 725,
		Requests: []Request{
			{Kind: Get, Rate: 787 / censusSeconds},
			{Kind: Progress, Rate: 272 / censusSeconds},
			{Kind: List, Rate: 67 / censusSeconds},
			{Kind: Count, Rate: 6 / censusSeconds},
			{Kind: Grant, Rate: 60 / censusSeconds},
			// the keys with the API server's addresses and with the revision to compact
			{Kind: Update, Rate: 61 / censusSeconds, Bytes: 100},
			{Kind: Update, Rate: 29 / censusSeconds, Bytes: 719}, // the API server's own Lease
			{Kind: Compact, Rate: 1 / censusSeconds},
		},
	}
}

// KubernetesBusy returns the load of an API server with 50 nodes, 500 pods and four controllers
// that use leader election. Every 2 s a pod is replaced, which creates six events. Every 10 s the
// pods of one node are listed.
func KubernetesBusy() Mix {
	return Mix{
		Connections: kubernetesConnections, Watches: kubernetesWatches, Keys: 803, ValueBytes: 2389,
		Requests: []Request{
			{Kind: Get, Rate: 1577 / censusSeconds},
			{Kind: Progress, Rate: 325 / censusSeconds},
			{Kind: List, Rate: 87 / censusSeconds},
			{Kind: Count, Rate: 6 / censusSeconds},
			{Kind: Grant, Rate: 60 / censusSeconds},
			{Kind: Grant, Rate: 5 / censusSeconds, TTL: 61 * time.Minute}, // for events
			// the keys with the API server's addresses and with the revision to compact
			{Kind: Update, Rate: 61 / censusSeconds, Bytes: 100},
			{Kind: Update, Rate: 2130 / censusSeconds, Bytes: 389}, // Leases
			{Kind: Update, Rate: 50 / censusSeconds, Bytes: 4415},  // nodes
			{Kind: Update, Rate: 902 / censusSeconds, Bytes: 2891}, // pods
			{Kind: Create, Rate: 150 / censusSeconds, Bytes: 1916}, // pods
			{Kind: Create, Rate: 900 / censusSeconds, Bytes: 537},  // events
			// pods; more than are created, because some deletions are sent twice
			{Kind: Delete, Rate: 277 / censusSeconds},
			{Kind: Compact, Rate: 1 / censusSeconds},
		},
	}
}
