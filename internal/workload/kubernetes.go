package workload

import "time"

// These mixes are what `scripts/kubernetes.sh census` has counted from kube-apiserver 1.37.2 with
// three endpoints. Each rate is written as the count over the seconds of that census.
//
// They differ from the real requests in three ways. Keys and writes are spread evenly over the
// resources, so each write has an event. No key is attached to a lease. Lists use Range in place of
// RangeStream, which etcd lacks before 3.7.
const (
	censusSeconds = 300.0
	// An API server has a client for each resource and a few more, and each client connects to
	// every endpoint.
	kubernetesConnections = 207
	kubernetesWatches     = 62
)

// KubernetesIdle returns the load of an API server that only answers the probes of its health.
func KubernetesIdle() Mix {
	return Mix{
		Connections: kubernetesConnections, Watches: kubernetesWatches, Keys: 192, ValueBytes: 725,
		Requests: []Request{
			{Kind: Get, Rate: 787 / censusSeconds},
			{Kind: Progress, Rate: 272 / censusSeconds},
			{Kind: List, Rate: 67 / censusSeconds},
			{Kind: Count, Rate: 6 / censusSeconds},
			{Kind: Grant, Rate: 60 / censusSeconds},
			// the API server's addresses, and the revision to compact
			{Kind: Update, Rate: 61 / censusSeconds, Bytes: 100},
			{Kind: Update, Rate: 29 / censusSeconds, Bytes: 719}, // the Lease of its identity
			{Kind: Compact, Rate: 1 / censusSeconds},
		},
	}
}

// KubernetesBusy returns the load of an API server with 50 nodes, 500 pods and four elected
// leaders. Every 2 s a pod is replaced, with six events. Every 10 s the pods of a node are listed.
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
			// the API server's addresses, and the revision to compact
			{Kind: Update, Rate: 61 / censusSeconds, Bytes: 100},
			{Kind: Update, Rate: 2130 / censusSeconds, Bytes: 389}, // Leases
			{Kind: Update, Rate: 50 / censusSeconds, Bytes: 4415},  // nodes
			{Kind: Update, Rate: 902 / censusSeconds, Bytes: 2891}, // pods
			{Kind: Create, Rate: 150 / censusSeconds, Bytes: 1916}, // pods
			{Kind: Create, Rate: 900 / censusSeconds, Bytes: 537},  // events
			// pods; some deletions are sent twice
			{Kind: Delete, Rate: 277 / censusSeconds},
			{Kind: Compact, Rate: 1 / censusSeconds},
		},
	}
}
