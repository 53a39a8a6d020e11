package helm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/findings"
	"flotilla/raft/wire"
)

// This file has the two steps that an operator can order with the Helm chart's value "disaster".
// Recover is for the loss of some volumes, and Restore for the loss of all. A Kubernetes job runs
// the step during a Helm upgrade, between the chart's jobs Prepare and Finish.
//
// The roster (type roster) is a ConfigMap that gives each pod its node id. A pod is identified by
// its ordinal, which counts from 0.
//
// A pod that is merely down may still have data, which these steps would give up. So they need
// evidence that the data is gone: a pod without data waits, and says so when asked (askEmpty in
// volume.go). Such a pod then gets a new node id in the roster, because an id is never used again.
// For example, node 4 becomes node 104 (idStep).
//
// A Helm value stays set after the upgrade that it was meant for, and may even outlive the roster.
// So the operator confirms a step by adding the current time to the value, which arrives here as
// the parameter confirmed. A confirmation is valid once, and only for confirmationLife. Without a
// confirmation, a step only shows its plan.

const (
	// confirmationLife is how long a confirmation is valid. It leaves time for the change to be
	// reviewed, and applied by a GitOps tool.
	confirmationLife = time.Hour
	// clockSlack is how far the operator's clock may be ahead of the job's.
	clockSlack = 5 * time.Minute
	// evidenceTimeout is how long a step waits for pods that were just deleted to start again and
	// say whether they have data.
	evidenceTimeout = time.Minute
	// confirmAdvice says how a step is confirmed.
	confirmAdvice = "add --confirm=$(date -u +%FT%TZ) to the value 'disaster'"
)

// The names of the steps.
const (
	stepRecover = "recover"
	stepRestore = "restore"
)

// disasterRecord is the part of the roster that describes the last step.
type disasterRecord struct {
	// Confirmed is the confirmation of the last step that was carried out.
	Confirmed time.Time `json:"confirmed,omitzero"`
	// Unfinished is that step's name, until the job Finish has seen the cluster serve. It is empty
	// afterwards.
	Unfinished string `json:"unfinished,omitzero"`
	// Gone are the nodes that a recovery has begun to remove. They are recorded so that a repeated
	// attempt still names them after their removal.
	Gone []wire.NodeID `json:"gone,omitzero"`
	// Backup is the continuous backup that Finish is to start again.
	Backup catalog.Backup `json:"backup,omitzero"`
}

// Recovery holds the arguments for "flotilla cluster recover", which Recover passes to its
// callback.
type Recovery struct {
	Client client.Config
	// Gone lists the lost nodes, which the recovery removes. It is empty if group 0 has kept its
	// quorum, and has already readmitted the pods that lost their volumes.
	Gone   []wire.NodeID
	DryRun bool
}

// Recover brings back the groups that have lost their quorum because the volumes of some pods are
// lost, and has those pods join as new nodes. The callback run does the recovery itself. Recover
// calls it at most once, and only if every pod either serves or says that it has no data. If
// confirmed is zero, run is asked for a dry run.
func (r *Release) Recover(ctx context.Context, confirmed time.Time, run func(context.Context, Recovery) error) error {
	podRoster, err := r.existingRoster(ctx)
	if err != nil {
		return err
	}
	if due, err := r.shouldRunStep(ctx, podRoster, confirmed); !due {
		return err
	}

	request := Recovery{DryRun: confirmed.IsZero()}
	err = r.awaitEvidence(ctx, func() (err error) {
		request.Gone, err = r.findGone(ctx, podRoster)
		return err
	})
	if err != nil {
		return err
	}

	request.Client, err = r.clientConfig(ctx, podRoster.Replicas)
	if err != nil {
		return err
	}
	if request.DryRun {
		return endDryRun(run(ctx, request))
	}

	podRoster.Disaster.Gone = request.Gone
	if err := r.writeRoster(ctx, podRoster); err != nil {
		return err
	}

	failed := run(ctx, request)
	// Give the pods their new ids even if run has failed. It may have failed for only some groups,
	// and the others still need their replicas on those pods.
	before := slices.Clone(podRoster.IDs)
	if err := r.replaceRemovedIDs(ctx, podRoster, failed == nil); err != nil {
		return cmp.Or(failed, err)
	}
	if failed == nil {
		podRoster.Disaster = disasterRecord{
			Confirmed:  confirmed,
			Unfinished: stepRecover,
			Backup:     podRoster.Disaster.Backup,
		}
	}
	return cmp.Or(failed, r.applyNodeIDs(ctx, podRoster, before))
}

// findGone returns the lost nodes, which the recovery is to remove. It fails while some pod neither
// serves nor says that it has no data.
func (r *Release) findGone(ctx context.Context, podRoster *roster) (gone []wire.NodeID, _ error) {
	empty, err := r.askEmpty(ctx, podRoster.Replicas)
	if err != nil {
		return nil, err
	}
	// empty has, by ordinal, the node id of each pod that says that it has no data, and NoNode for
	// the others. Without a NoNode, all pods are empty.
	if !slices.Contains(empty, wire.NoNode) {
		return nil, &RefusalError{
			"no pod has data, so there is nothing to recover from",
			"restore the backup: set the value 'disaster' to 'restore --from=LOCATION'",
		}
	}

	st, err := r.survey(ctx, podRoster.Replicas)
	if err != nil {
		return nil, &RefusalError{
			"no node answers: " + err.Error(),
			"get a pod running that has its volume; 'kubectl describe pod' and its log say what is wrong",
		}
	}

	for _, n := range st.Nodes {
		votes := func(g client.GroupStatus) bool { return slices.Contains(g.Voters, n.ID) }
		switch ordinal := slices.Index(podRoster.IDs[:podRoster.Replicas], n.ID); {
		case n.State == "removed":
			// A removed node still counts as gone if an earlier attempt has named it, or if some
			// group still has it as a voter.
			if slices.Contains(podRoster.Disaster.Gone, n.ID) || slices.ContainsFunc(st.Groups, votes) {
				gone = append(gone, n.ID)
			}
		case n.Reached || ordinal < 0:
			// The node answers, or is not one of this release's pods. If a node of the second kind
			// is silent, the recovery itself refuses to go on.
		case empty[ordinal] == n.ID:
			// The node is silent, and its pod says that it has no data, so the node is lost.
			gone = append(gone, n.ID)
		default:
			return nil, r.refuseUnproven(ordinal, fmt.Sprintf("node %d does not answer, and", n.ID))
		}
	}
	return gone, nil
}

// refuseUnproven returns the refusal for a pod that has not shown that its volume is empty.
func (r *Release) refuseUnproven(ordinal int, prefix string) error {
	return &RefusalError{
		fmt.Sprintf("%s pod %s does not say that its volume is empty, so it may have data: nothing was changed",
			prefix, r.pod(ordinal)),
		fmt.Sprintf("if it can come back, wait for it, which loses nothing; if its volume is lost for good, "+
			"keep it in case it returns (docs/reference/helm.md#keep-a-volume), run "+
			"'kubectl -n %s delete --ignore-not-found job/%s-disaster pod/%s pvc/%s', and repeat the step",
			r.API.Namespace, r.Name, r.pod(ordinal), r.claim(ordinal)),
	}
}

// replaceRemovedIDs updates podRoster, so that each pod whose node the cluster has removed gets its
// next id. If recovered says that the recovery has succeeded, it waits until all nodes in
// Disaster.Gone are removed. Otherwise it asks the cluster only once.
func (r *Release) replaceRemovedIDs(ctx context.Context, podRoster *roster, recovered bool) error {
	ask := func() error {
		nodes, st, err := r.connect(ctx, podRoster.Replicas)
		if err != nil {
			return err
		}
		defer nodes.Close()
		podRoster.updateFromStatus(st, r.address)
		i := slices.IndexFunc(podRoster.Disaster.Gone, func(id wire.NodeID) bool {
			return slices.Contains(podRoster.IDs, id)
		})
		if i >= 0 {
			return fmt.Errorf("node %d is not removed yet", podRoster.Disaster.Gone[i])
		}
		return nil
	}
	if recovered {
		return r.await(ctx, ask)
	}
	return ask()
}

// Restoration holds the arguments for "flotilla cluster restore", which Restore passes to its
// callback.
type Restoration struct {
	Node         wire.NodeID
	Address, Dir string
	DryRun       bool
}

// Restore restores a backup as a new cluster in the first pod's volume, which is mounted at volume.
// The pod gets a new id, and so a new directory. The other pods then join it as they would any
// cluster, so no pod needs a special flag.
//
// The callback run does the restore itself. Restore calls it at most once, and only if no pod has
// data. If confirmed is zero, run is asked for a dry run. run returns the settings of the backup
// that Finish is to start, or zero settings for none.
func (r *Release) Restore(
	ctx context.Context,
	confirmed time.Time,
	volume string,
	run func(context.Context, Restoration) (catalog.Backup, error),
) error {
	podRoster, err := r.existingRoster(ctx)
	if err != nil {
		return err
	}
	if due, err := r.shouldRunStep(ctx, podRoster, confirmed); !due {
		return err
	}

	before := slices.Clone(podRoster.IDs)
	// An earlier attempt has restored the data and did not finish. Go on from there.
	if podRoster.Disaster.Unfinished == stepRestore && !confirmed.IsZero() && r.isRestored(ctx, podRoster, volume) {
		r.Log.Warn("the first pod has the data of an earlier attempt, which continues with its own flags; to restore from scratch, delete all claims and pods")
		podRoster.Disaster.Confirmed = confirmed
		return r.applyNodeIDs(ctx, podRoster, before)
	}

	// If the first pod does not exist, it cannot say that it is empty. But this job has that pod's
	// volume mounted, and can look there.
	firstIsUnused := r.isMissing(ctx, podKind, r.pod(0)) && !HoldsData(volume, podRoster.IDs[0])
	allEmpty := func() error { return r.checkAllEmpty(ctx, podRoster, firstIsUnused) }
	if err := r.awaitEvidence(ctx, allEmpty); err != nil {
		return err
	}

	request := Restoration{Node: podRoster.IDs[0] + idStep, Address: r.address(0), DryRun: confirmed.IsZero()}
	// Skip the directories of earlier attempts that ended before they wrote the roster.
	for hasCatalog(volume, request.Node) {
		request.Node += idStep
	}

	request.Dir = filepath.Join(volume, nodeDir(request.Node))
	backup, err := run(ctx, request)
	if err != nil || request.DryRun {
		return endDryRun(err)
	}

	ops.NoteChange(ctx) // the first pod's volume has the restored data

	// Check again, because a restore takes long enough for a volume to come back.
	if err := r.awaitEvidence(ctx, allEmpty); err != nil {
		return err
	}
	// The cluster exists, so no pod with an empty volume may bootstrap another.
	podRoster.Founding = false
	podRoster.IDs[0] = request.Node
	podRoster.Disaster = disasterRecord{Confirmed: confirmed, Unfinished: stepRestore, Backup: backup}
	return r.applyNodeIDs(ctx, podRoster, before)
}

// isRestored reports whether the first pod's volume still has what an unfinished restore has
// written.
func (r *Release) isRestored(ctx context.Context, podRoster *roster, volume string) bool {
	// empty[0] is the node id under which the first pod says that it has no data, if it does.
	empty, err := r.askEmpty(ctx, 1)
	return err == nil && empty[0] != podRoster.IDs[0] && hasCatalog(volume, podRoster.IDs[0])
}

// checkAllEmpty fails unless every pod says that it has no data, or has never started.
// firstIsUnused says that the caller has found the first pod's volume empty. That is evidence
// enough for as long as that pod does not exist.
func (r *Release) checkAllEmpty(ctx context.Context, podRoster *roster, firstIsUnused bool) error {
	empty, err := r.askEmpty(ctx, podRoster.Replicas)
	for ordinal, id := range empty {
		unused := ordinal == 0 && firstIsUnused && r.isMissing(ctx, podKind, r.pod(0))
		// NoNode stands for a pod that has not said that it is empty.
		if id == wire.NoNode && !unused && !r.neverStarted(ctx, ordinal) {
			return r.refuseUnproven(ordinal, "a restore is for the loss of all volumes, and 'recover' for the loss of some, but")
		}
	}
	return err
}

// endDryRun returns err, or if that is nil, the error that ends a dry run. A dry run must fail the
// job, so that Helm shows its log and changes nothing.
func endDryRun(err error) error {
	return cmp.Or[error](err, &RefusalError{
		"this is only the plan: nothing was changed",
		"to carry it out, " + confirmAdvice,
	})
}

// shouldRunStep reports whether a step is to be planned or carried out. That is so without a
// confirmation, which asks for the plan, and with one that is recent and unused. If it returns
// false, the job ends with the returned error, which may be nil.
func (r *Release) shouldRunStep(ctx context.Context, podRoster *roster, confirmed time.Time) (bool, error) {
	last, age := podRoster.Disaster, time.Since(confirmed)
	switch {
	case confirmed.IsZero():
		// There is no confirmation, so the step runs as a dry run.
		return true, nil
	case age < -clockSlack:
		return false, &RefusalError{
			fmt.Sprintf("the confirmation is in the future: this machine's clock says %s",
				time.Now().UTC().Format(time.RFC3339)),
			"give the current time",
		}
	case last.Unfinished != "" && confirmed.Equal(last.Confirmed):
		// The step was carried out, but its job may have ended before all pods had their ids.
		return false, r.applyNodeIDs(ctx, podRoster, podRoster.IDs)
	case confirmed.After(last.Confirmed) && age < confirmationLife:
		// The confirmation is unused and recent, so the step is carried out.
		return true, nil
	}

	// The confirmation is used or too old. Ignore it, unless there are signs of a disaster.
	if r.showsDisaster(ctx, podRoster) {
		return false, &RefusalError{
			"the cluster does not answer, and the confirmation in the value 'disaster' was used already or is more than an hour old: nothing was changed",
			"remove the value; or if volumes are lost, set it again without --confirm, and read the plan",
		}
	}
	r.Log.Warn("the value 'disaster' is left from an earlier time, and is ignored: remove it")
	return false, nil
}

// showsDisaster reports whether the cluster does not answer and volumes seem to be lost. They seem
// so if some pod says that it has no data, or if the last pod has never started.
func (r *Release) showsDisaster(ctx context.Context, podRoster *roster) bool {
	nodes, _, err := r.connect(ctx, podRoster.Replicas)
	if err == nil {
		_ = nodes.Close() // only the success of connecting matters
		return false
	}
	empty, _ := r.askEmpty(ctx, podRoster.Replicas)
	lastPod := podRoster.Replicas - 1
	return slices.ContainsFunc(empty, isNode) || r.neverStarted(ctx, lastPod)
}

// applyNodeIDs gives the pods the ids in podRoster: it stores the roster and issues their
// certificates. It then restarts each pod whose id differs from its earlier one, before[ordinal],
// or that still waits to join under an old id. Without a restart, Kubernetes would update the pod's
// mounted roster and certificate only after a minute or more, and a waiting node does not read them
// again.
func (r *Release) applyNodeIDs(ctx context.Context, podRoster *roster, before []wire.NodeID) error {
	if err := r.writeRoster(ctx, podRoster); err != nil {
		return err
	}
	const mayCreateCA = false // the existing nodes would not trust a new CA
	certIssuer, err := r.openIssuer(ctx, mayCreateCA)
	if err != nil {
		return err
	}

	for ordinal := range podRoster.Replicas {
		if err := r.ensureCertificates(ctx, certIssuer, r.nodeCert(podRoster, ordinal)); err != nil {
			return err
		}
	}

	empty, err := r.askEmpty(ctx, podRoster.Replicas)
	for ordinal, waiting := range empty {
		id := podRoster.IDs[ordinal]
		renumbered := ordinal < len(before) && before[ordinal] != id
		waitsUnderOldID := isNode(waiting) && waiting != id
		if renumbered || waitsUnderOldID {
			r.Log.Info("restarting a pod under its new id", "pod", r.pod(ordinal), "node", id)
			err = errors.Join(err, r.API.Delete(ctx, podKind, r.pod(ordinal)))
		}
	}
	return err
}

// awaitEvidence repeats check until it passes, for at most evidenceTimeout, and returns its
// last error.
func (r *Release) awaitEvidence(ctx context.Context, check func() error) (last error) {
	waiting, cancel := context.WithTimeout(ctx, cmp.Or(r.evidenceTimeout, evidenceTimeout))
	defer cancel()
	_ = r.await(waiting, func() error {
		last = check()
		return last
	})
	return last
}

// survey asks the pods with an ordinal below pods for the merged status of all nodes. Unlike
// connect, it needs no leader.
func (r *Release) survey(ctx context.Context, pods int) (client.Status, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, answerTimeout, protocol.NoAnswer(answerTimeout))
	defer cancel()
	nodes, err := r.dial(ctx, pods)
	if err != nil {
		return client.Status{}, err
	}
	defer nodes.Close()
	st, err := nodes.Survey(ctx)
	// Only a merged status has a Verdict. Without one, the node has reported only on itself.
	if err == nil && st.Verdict == "" {
		err = fmt.Errorf("node %d has not collected the others' status in time", st.Node)
	}
	return st, err
}

// finishDisaster waits until every pod is a member and every group serves after a step, and then
// starts the backup again.
func (r *Release) finishDisaster(ctx context.Context, podRoster *roster) error {
	if podRoster.Disaster.Unfinished == "" {
		return nil
	}
	if err := r.await(ctx, func() error { return r.checkServing(ctx, podRoster) }); err != nil {
		return fmt.Errorf("the cluster does not serve after '%s': %w", podRoster.Disaster.Unfinished, err)
	}
	if b := podRoster.Disaster.Backup; !b.IsZero() {
		err := r.awaitEvidence(ctx, func() error { return r.resumeBackup(ctx, podRoster.Replicas, b) })
		if err != nil {
			return &RefusalError{
				fmt.Sprintf("the cluster serves, but its backup to %s does not start: %v", b.To, err),
				"fix that, or run 'flotilla backup configure' in a pod; then run helm upgrade again",
			}
		}
	}
	podRoster.Disaster = disasterRecord{Confirmed: podRoster.Disaster.Confirmed}
	return r.writeRoster(ctx, podRoster)
}

// checkServing returns an error unless every pod answers under its id, and the status shows no
// outage and no group that is electing or in an unknown state.
func (r *Release) checkServing(ctx context.Context, podRoster *roster) error {
	st, err := r.survey(ctx, podRoster.Replicas)
	if err != nil {
		return err
	}

	for ordinal, id := range podRoster.IDs[:podRoster.Replicas] {
		if !slices.ContainsFunc(st.Nodes, func(n client.NodeStatus) bool { return n.ID == id && n.Reached }) {
			return fmt.Errorf("pod %s has not joined as node %d", r.pod(ordinal), id)
		}
	}

	for _, f := range st.Findings {
		if f.Level == protocol.LevelOutage ||
			f.Code == findings.GroupElecting.Code ||
			f.Code == findings.GroupUnknown.Code {
			return errors.New(f.Text)
		}
	}
	return nil
}

// resumeBackup starts the backup b again, unless an earlier attempt or the operator has
// configured one.
func (r *Release) resumeBackup(ctx context.Context, pods int, b catalog.Backup) error {
	nodes, _, err := r.connect(ctx, pods)
	if err != nil {
		return err
	}
	defer nodes.Close()
	if present, err := nodes.BackupSettings(ctx); err != nil || !present.IsZero() {
		return err
	}
	// Series and Timeline name the old backup's folder in the bucket. Clear them, so that new ones
	// are chosen. The old folder belongs to the lost cluster, whose objects must stay as they are.
	b.Series, b.Timeline = 0, ""
	err = nodes.ConfigureBackup(ctx, b)
	if err == nil {
		r.Log.Info("started the backup again", "to", b.To)
	}
	return err
}
