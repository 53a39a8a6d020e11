package main

import (
	"context"
	"fmt"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

// This file simulates a busy Kubernetes cluster, so that the census can count what the API server
// then asks of etcd. No kubelet, scheduler or controller runs. Instead populate creates the
// cluster's objects, and jobs send the HTTP requests that those components would send.
//
// These constants give the size of the simulated cluster. leaders is the number of components that
// hold a lease for leader election.
const (
	nodes   = 50
	pods    = 500
	leaders = 4 // the scheduler, the controller manager and two operators
)

// maxLate is how far a job may fall behind its schedule. With a slower API server, the census would
// count too few requests.
const maxLate = 20 * time.Second

// call is a request to the API server.
type call struct{ method, path, body string }

// job is a series of requests that a component of Kubernetes repeats once in each interval. calls
// returns the requests for one turn, and the turns are numbered from 0.
type job struct {
	interval time.Duration
	calls    func(turn int) []call
}

// probes are the health probes that kubeadm gives the API server's pod.
var probes = []job{
	{time.Second, func(int) []call { return []call{{"GET", "/readyz", ""}} }},
	{10 * time.Second, func(int) []call { return []call{{"GET", "/livez", ""}} }},
}

// clusterJobs are the jobs of the busy cluster. In order, they renew the leaders' leases, renew the
// nodes' leases, report the nodes' status, start a pod, stop the oldest pod, and list the pods of
// one node.
//
// The first three use the default periods of Kubernetes. One job serves all objects of a kind in
// turn. For example, each of 50 nodes renews its lease every 10 s, so that job runs every 200 ms.
// The rates of the other three are our choice.
var clusterJobs = []job{
	{2 * time.Second / leaders, func(turn int) []call { return []call{renewLease(leaderLeases, turn%leaders)} }},
	{10 * time.Second / nodes, func(turn int) []call { return []call{renewLease(nodeLeases, turn%nodes)} }},
	{5 * time.Minute / nodes, func(turn int) []call { return []call{reportNode(turn % nodes)} }},
	{2 * time.Second, func(turn int) []call { return startPod(pods + turn) }},
	{2 * time.Second, stopPod},
	{10 * time.Second, func(turn int) []call {
		return []call{{"GET", fmt.Sprint(podsPath, "?fieldSelector=spec.nodeName=node-", turn%nodes), ""}}
	}},
}

// repeat sends the job's calls once in each interval, until ctx ends.
func (j job) repeat(ctx context.Context, server *rig.APIServer) error {
	for turn, due := 0, time.Now(); testbed.Sleep(ctx, time.Until(due)); turn, due = turn+1, due.Add(j.interval) {
		if late := time.Since(due); late > maxLate {
			return fmt.Errorf("the API server is %v behind its load", late)
		}
		if err := send(ctx, server, j.calls(turn)); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func send(ctx context.Context, server *rig.APIServer, calls []call) error {
	for _, c := range calls {
		if err := server.Send(ctx, c.method, c.path, c.body); err != nil {
			return err
		}
	}
	return nil
}

// populate creates the leases, nodes and pods of the busy cluster.
func populate(ctx context.Context, server *rig.APIServer) error {
	calls := []call{{"POST", "/api/v1/namespaces/default/serviceaccounts", `{"metadata":{"name":"default"}}`}}
	for i := range leaders {
		calls = append(calls, createLease(leaderLeases, i))
	}
	for i := range nodes {
		calls = append(calls, createNode(i), reportNode(i), createLease(nodeLeases, i))
	}
	for i := range pods {
		calls = append(calls, createPod(i), bindPod(i), reportPod(i, "Running"))
	}
	return send(ctx, server, calls)
}

// startPod returns the calls that the controller, the scheduler and the kubelet send for a new pod.
// A kubelet reads a pod before each report.
func startPod(i int) []call {
	read := call{"GET", podPath(i), ""}
	return []call{
		createPod(i), event(i, "SuccessfulCreate"), bindPod(i), event(i, "Scheduled"), read, reportPod(i, "Pending"),
		event(i, "Pulled"), event(i, "Created"), event(i, "Started"), read, reportPod(i, "Running"),
	}
}

// stopPod returns the calls that end pod i: its deletion, the kubelet's reports, and the kubelet's
// final deletion.
func stopPod(i int) []call {
	return []call{
		{"DELETE", podPath(i), ""},
		event(i, "Killing"),
		{"GET", podPath(i), ""},
		reportPod(i, "Succeeded"),
		{"DELETE", podPath(i) + "?gracePeriodSeconds=0", ""},
	}
}
