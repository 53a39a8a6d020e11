package helm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"flotilla/client"
	"flotilla/raft/wire"
)

var configMapKind = Kind{APIVersion: "v1", Name: "ConfigMap"}

// rosterKey is the key of the roster in its ConfigMap. The other keys hold the pods' configuration
// files, which are derived from the roster.
const rosterKey = "roster.json"

// idStep is added to a pod's node id when that node has been removed, because an id is never used
// again. So pod 3 is node 4, then 104, then 204. The step is above MaxReplicas, the largest number
// of pods, so no two pods get the same id.
const idStep = 100

// errRosterChanged keeps a job from undoing the work of another. A job goes on even if Helm has
// stopped waiting for it, so it may run at the same time as the jobs of a later upgrade.
var errRosterChanged = &RefusalError{"another job has changed the roster while this one ran", "run helm upgrade again"}

// ordinalOf returns the number of the pod that a node id belongs to. For example, it returns 3 for
// the ids 4, 104 and 204.
func ordinalOf(id wire.NodeID) int { return int((id - 1) % idStep) }

// roster says which flotilla node each pod of a Helm release is.
//
// The pods are numbered by ordinals from 0, and keep them. Node ids cannot be reused, so a pod
// whose node was removed needs a new id (idStep). The jobs that the chart runs on each installation
// and upgrade therefore keep the roster in a ConfigMap, and derive the pods' configuration files
// from it. A job reads the roster, changes it, and writes it back unless another job has changed it
// meanwhile (writeRoster).
//
// The roster is the zero value before the first installation.
type roster struct {
	// Founding is set until a job has seen the cluster serve. Only while it is set may a pod with
	// an empty volume bootstrap the cluster.
	Founding bool `json:"founding"`
	// Replicas is the number of pods.
	Replicas int `json:"replicas"`
	// IDs holds the node id of each pod, by ordinal. The entries from Replicas on are the ids that
	// removed pods will have if they are added again.
	IDs []wire.NodeID `json:"ids"`
	// Disaster records the last recovery or restore of the cluster.
	Disaster disasterRecord `json:"disaster,omitzero"`
	// Keyspaces has each name that has ever been listed in the chart's value "keyspaces". An entry
	// is true once a keyspace of that name has existed.
	Keyspaces map[string]bool `json:"keyspaces,omitempty"`

	// stored is the JSON that this job has last read or written. It is empty if there was no
	// ConfigMap.
	stored string
}

// setReplicas sets the number of pods, and makes sure that each has an id.
func (r *roster) setReplicas(n int) {
	r.Replicas = n
	r.extendIDs(n)
}

// extendIDs gives an id to each of the first n pods that has none. That id is its ordinal plus 1.
func (r *roster) extendIDs(n int) {
	for len(r.IDs) < n {
		r.IDs = append(r.IDs, wire.NodeID(len(r.IDs)+1))
	}
}

// updateFromStatus corrects the roster to match st, the status of a cluster that has a leader. A
// pod whose node was removed gets its next id. address returns the address of a pod, and members
// with any other address are ignored, because they are not pods of this release.
func (r *roster) updateFromStatus(st client.Status, address func(ordinal int) string) {
	r.Founding = false
	for _, n := range st.Nodes {
		ordinal := ordinalOf(n.ID)
		if ordinal >= MaxReplicas || n.Address != address(ordinal) {
			continue
		}
		// A pod may have had several nodes, and its highest id is the current one.
		r.extendIDs(ordinal + 1)
		if n.State == "removed" {
			r.IDs[ordinal] = max(r.IDs[ordinal], n.ID+idStep)
			continue
		}
		r.IDs[ordinal] = max(r.IDs[ordinal], n.ID)
		// The node is a member, so Replicas must include its pod.
		r.Replicas = max(r.Replicas, ordinal+1)
	}
}

// split sorts the nodes of st for a release that is scaled to the given number of replicas. stay
// has the nodes whose pods remain, and leave those whose pods go away. A node that is not in the
// roster is in neither list.
func (r *roster) split(st client.Status, replicas int) (stay, leave []client.NodeStatus) {
	for _, n := range st.Nodes {
		switch ordinal := slices.Index(r.IDs, n.ID); {
		case ordinal >= replicas:
			leave = append(leave, n)
		case ordinal >= 0:
			stay = append(stay, n)
		}
	}
	return stay, leave
}

// podConfigFile returns the text of a pod's configuration file. Each node id has its own data
// directory, so a volume that is left from a removed node does no harm.
func (r *Release) podConfigFile(podRoster *roster, ordinal int) string {
	// While the cluster is being bootstrapped, a pod gets the list of founders. Later it joins.
	key, peers := "join", []string{}
	for other := range podRoster.Replicas {
		if podRoster.Founding {
			key = "initial-cluster"
			peers = append(peers, fmt.Sprintf("%d=%s", podRoster.IDs[other], r.address(other)))
		} else {
			peers = append(peers, r.address(other))
		}
	}
	return fmt.Sprintf("node-id: %d\ndata: /data/%s\nadvertise: %s\netcd-advertise: %s:2379\n%s: %s\n",
		podRoster.IDs[ordinal], nodeDir(podRoster.IDs[ordinal]), r.address(ordinal), r.host(ordinal),
		key, strings.Join(peers, ","))
}

func (r *Release) rosterName() string { return r.Name + "-roster" }

// rosterObject is what the jobs read of the roster's ConfigMap.
type rosterObject struct {
	Metadata struct{ ResourceVersion string }
	Data     map[string]string
}

// readRoster reads the roster from its ConfigMap. It returns an empty roster if the ConfigMap does
// not exist.
func (r *Release) readRoster(ctx context.Context) (*roster, error) {
	var object rosterObject
	podRoster := &roster{}
	switch err := r.API.Get(ctx, configMapKind, r.rosterName(), &object); {
	case errors.Is(err, ErrNotFound):
		return podRoster, nil
	case err != nil:
		return nil, err
	}

	podRoster.stored = object.Data[rosterKey]
	if json.Unmarshal([]byte(podRoster.stored), podRoster) != nil ||
		podRoster.Replicas < 1 ||
		podRoster.Replicas > len(podRoster.IDs) ||
		len(podRoster.IDs) > MaxReplicas {
		return nil, &RefusalError{
			fmt.Sprintf("%s in ConfigMap %s is damaged", rosterKey, r.rosterName()),
			"while the cluster runs, delete the ConfigMap and run helm upgrade, which makes it from the cluster's members",
		}
	}
	return podRoster, nil
}

// recoverRoster fills an empty roster from the nodes' certificates, each of which has its node's
// id. If such certificates exist, this is no first installation: the roster has been lost, and the
// cluster may hold data.
func (r *Release) recoverRoster(ctx context.Context, podRoster *roster) error {
	for ordinal := range MaxReplicas {
		leaf, name, err := r.readNodeCertificate(ctx, ordinal)
		if err != nil {
			return err
		}
		if leaf != nil {
			podRoster.setReplicas(ordinal + 1)
			podRoster.IDs[ordinal] = name.Node
		}
	}
	return nil
}

// existingRoster is like readRoster, but fails if the ConfigMap does not exist.
func (r *Release) existingRoster(ctx context.Context) (*roster, error) {
	podRoster, err := r.readRoster(ctx)
	if err == nil && podRoster.Replicas == 0 {
		return nil, &RefusalError{
			fmt.Sprintf("there is no ConfigMap %s", r.rosterName()),
			"run helm upgrade, which makes it",
		}
	}
	return podRoster, err
}

// writeRoster stores podRoster, together with the pods' configuration files. It returns
// errRosterChanged if the ConfigMap no longer has the roster that podRoster was made from.
func (r *Release) writeRoster(ctx context.Context, podRoster *roster) error {
	var present rosterObject
	err := r.API.Get(ctx, configMapKind, r.rosterName(), &present)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return err
	}
	if present.Data[rosterKey] != podRoster.stored {
		return errRosterChanged
	}

	raw, err := json.Marshal(podRoster)
	if err != nil {
		return err
	}

	data := map[string]string{rosterKey: string(raw)}
	for ordinal := range podRoster.Replicas {
		data[r.pod(ordinal)+".yaml"] = r.podConfigFile(podRoster, ordinal)
	}

	// The resource version makes the API server answer with a conflict if another job has written
	// the ConfigMap since the Get above.
	err = r.API.applyAt(
		ctx,
		configMapKind,
		r.rosterName(),
		present.Metadata.ResourceVersion,
		r.labels(),
		map[string]any{"data": data},
	)
	if refusal, ok := errors.AsType[*KubeRefusalError](err); ok && refusal.status == http.StatusConflict {
		return errRosterChanged
	} else if err != nil {
		return err
	}
	podRoster.stored = string(raw)
	r.Log.Info("wrote the roster", "nodes", podRoster.IDs[:podRoster.Replicas], "founding", podRoster.Founding)
	return nil
}

// repeatIfOvertaken runs job, and runs it again from its start whenever it fails with
// errRosterChanged.
func (r *Release) repeatIfOvertaken(job func() error) error {
	for {
		if err := job(); !errors.Is(err, errRosterChanged) {
			return err
		}
		r.Log.Info("starting again", "because", errRosterChanged.What)
	}
}
