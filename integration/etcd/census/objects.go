package main

import (
	"fmt"
	"strings"
	"time"
)

// This file builds the requests that kubelets and controllers send to a Kubernetes API server. The
// census sends them itself, and counts the requests to etcd that they cause. Each function that
// returns a call only describes an HTTP request: its method, path and JSON body. The parameter i is
// the number of the lease, node or pod. The values in the bodies are made up.
//
// Controllers hold leaderLeases to elect their leaders. Kubelets renew nodeLeases as their
// heartbeats. someUID is used wherever an object needs a unique id.
const (
	leaderLeases = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"
	nodeLeases   = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
	podsPath     = "/api/v1/namespaces/default/pods"
	someUID      = "6f1c0a52-8a53-4b0e-9d57-3c1f5a7e2b90"
)

// now returns the current time in the format of Kubernetes' timestamps, with microseconds.
func now() string { return time.Now().UTC().Format("2006-01-02T15:04:05.000000Z") }

// createLease creates a Lease object below path, which is leaderLeases or nodeLeases.
func createLease(path string, i int) call {
	return call{"POST", path, fmt.Sprintf(`{"metadata":{"name":"holder-%d"},
		"spec":{"holderIdentity":"holder-%[1]d_%s","leaseDurationSeconds":40,"acquireTime":%q,"renewTime":%[3]q}}`,
		i, someUID, now())}
}

func renewLease(path string, i int) call {
	return call{"PATCH", fmt.Sprint(path, "/holder-", i), fmt.Sprintf(`{"spec":{"renewTime":%q}}`, now())}
}

func createNode(i int) call {
	return call{
		"POST",
		"/api/v1/nodes",
		fmt.Sprintf(`{"metadata":{"name":"node-%d","labels":{"kubernetes.io/hostname":"node-%[1]d",
		"kubernetes.io/arch":"amd64","kubernetes.io/os":"linux","topology.kubernetes.io/zone":"a"}}}`, i),
	}
}

// reportNode updates the status of a node, as its kubelet does.
func reportNode(i int) call {
	var conditions, images []string
	for _, name := range []string{"MemoryPressure", "DiskPressure", "PIDPressure", "Ready"} {
		conditions = append(conditions, fmt.Sprintf(`{"type":%q,"status":"False","reason":"KubeletHasNo%[1]s",
			"message":"kubelet has no %[1]s","lastHeartbeatTime":%q,"lastTransitionTime":%[2]q}`, name, now()))
	}

	for n := range 20 {
		images = append(images, fmt.Sprintf(
			`{"names":["images.test/app-%d@sha256:%064[1]d","images.test/app-%[1]d:1.0"],"sizeBytes":50000000}`,
			n,
		))
	}

	return call{
		"PATCH",
		fmt.Sprintf("/api/v1/nodes/node-%d/status", i),
		fmt.Sprintf(`{"status":{"conditions":[%s],"images":[%s],
		"capacity":{"cpu":"8","memory":"32Gi","pods":"110"},"nodeInfo":{"machineID":%q,"systemUUID":%[3]q,"bootID":%[3]q}}}`,
			strings.Join(conditions, ","), strings.Join(images, ","), someUID),
	}
}

func podPath(i int) string { return fmt.Sprint(podsPath, "/web-", i) }

func createPod(i int) call {
	return call{
		"POST",
		podsPath,
		fmt.Sprintf(`{"metadata":{"name":"web-%d","labels":{"app":"web","pod-template-hash":"7c5ddbdf54"},
		"ownerReferences":[{"apiVersion":"apps/v1","kind":"ReplicaSet","name":"web","uid":%q,"controller":true}]},
		"spec":{"containers":[{"name":"web","image":"images.test/web:1.0","ports":[{"containerPort":8080}],
		"env":[{"name":"LOG_LEVEL","value":"info"}],"readinessProbe":{"httpGet":{"path":"/ready","port":8080}},
		"resources":{"requests":{"cpu":"100m","memory":"128Mi"},"limits":{"memory":"256Mi"}}}]}}`, i, someUID),
	}
}

// bindPod assigns a pod to a node, as the scheduler does. The pods are spread evenly over
// the nodes.
func bindPod(i int) call {
	return call{
		"POST",
		podPath(i) + "/binding",
		fmt.Sprintf(`{"metadata":{"name":"web-%d"},"target":{"name":"node-%d"}}`, i, i%nodes),
	}
}

// reportPod updates the status of a pod, as its kubelet does. phase is, for example, "Running".
func reportPod(i int, phase string) call {
	var conditions []string
	for _, name := range []string{"PodReadyToStartContainers", "Initialized", "ContainersReady", "Ready"} {
		conditions = append(conditions, fmt.Sprintf(`{"type":%q,"status":"True","lastTransitionTime":%q}`, name, now()))
	}
	return call{
		"PATCH",
		podPath(i) + "/status",
		fmt.Sprintf(`{"status":{"phase":%q,"conditions":[%s],"hostIP":"192.0.2.2","podIP":"192.0.2.3",
		"containerStatuses":[{"name":"web","image":"images.test/web:1.0","imageID":"images.test/web@sha256:%064d",
		"containerID":"containerd://%064[3]d","state":{"running":{"startedAt":%q}}}]}}`, phase,
			strings.Join(conditions, ","), i, now()),
	}
}

// event creates an Event object about pod i. reason is, for example, "Scheduled".
func event(i int, reason string) call {
	return call{"POST", "/api/v1/namespaces/default/events", fmt.Sprintf(`{"metadata":{"generateName":"web-%d."},
		"involvedObject":{"apiVersion":"v1","kind":"Pod","namespace":"default","name":"web-%[1]d","uid":%q},"type":"Normal","count":1,
		"reason":%q,"message":"%[3]s: container web of default/web-%[1]d","source":{"component":"kubelet"},
		"firstTimestamp":%[4]q,"lastTimestamp":%[4]q}`, i, someUID, reason, now())}
}
