package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/client/protocol"
	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/internal/testbed"
)

// This file checks that the cluster reports a fault, and that it heals afterwards. For example,
// while node 2 is down, another node's status must say so (awaitReport). Once node 2 is back, all
// groups must take writes and the status must be healthy again (awaitHealing). If the run tests
// etcd, the checks that are specific to flotilla are skipped.

// awaitHealing starts the members that are down. It then waits until every member is ready, every
// steady writer (a client that writes to one group without a pause) has had a write acknowledged,
// and the status says that all is well. It is called while no fault is in force.
func (r *run) awaitHealing(ctx context.Context) error {
	since := time.Now()
	serves := func(ctx context.Context) error {
		var errs []error
		for _, n := range r.allNodes() {
			errs = append(errs, r.searchLog(n), r.restartIfDown(n))
		}
		for _, n := range r.allNodes() {
			errs = append(errs, n.Ready(ctx), n.RollingRestartSafe(ctx))
		}
		return errors.Join(append(errs, r.observer.servedSince(since))...)
	}
	err := r.eventually(ctx, judgeHealing, "all nodes are ready and all groups take writes", serves)
	if err != nil || r.cluster.IsEtcd() {
		return err
	}

	// The standby is a second cluster that keeps copies of keyspaces. Check it before the status,
	// because it may need time to make a new copy.
	if err := r.checkStandby(ctx); err != nil {
		return err
	}

	var status *protocol.Status
	err = r.eventually(
		ctx,
		judgeStatus,
		"a cluster that serves is reported healthy",
		func(ctx context.Context) (err error) {
			// Check again, because a node may have found damage to its data only just now.
			if err := serves(ctx); err != nil {
				return err
			}
			status, err = r.survey(ctx, r.cluster.Members())
			if err != nil {
				return err
			}
			return r.settled(status)
		},
	)
	if err != nil {
		return err
	}

	// Remember the groups' current voters and the keyspaces' sizes.
	r.observer.updateGroups(status)
	for _, k := range status.Keyspaces {
		r.sizes.observe(keyspaceSize, k.SizeBytes)
	}
	return ctx.Err()
}

// survey asks one of the nodes for the cluster's status. If the status reports that replicas
// differ, it records a failed check. The nodes take turns. During an upgrade, only the nodes that
// are upgraded already are asked, if there are any.
func (r *run) survey(ctx context.Context, nodes []*cluster.Node) (*protocol.Status, error) {
	upgraded := slices.DeleteFunc(slices.Clone(nodes), func(n *cluster.Node) bool {
		// Version is "" for the program under test, and is set for a node that still runs a
		// released one.
		return n.Version() != ""
	})
	if len(upgraded) > 0 {
		nodes = upgraded
	}
	status, err := nodes[int(r.surveys.Add(1))%len(nodes)].Survey(ctx)
	if err != nil {
		return nil, err
	}
	for _, f := range status.Findings {
		if f.Code == "replica_diverged" || f.Code == "replica_outvoted" || f.Code == "replicas_disagree" {
			r.board.Reject(judgeDiverged, "status has %s: %s", f.Code, f.Text)
		}
	}
	return status, nil
}

// settled returns nil if status says that the cluster is healthy, lists exactly the members that
// the run expects, and has no group whose replicas are being moved.
func (r *run) settled(status *protocol.Status) error {
	if status.Verdict != protocol.Healthy {
		return errors.New(describeStatus(status))
	}
	var active []int
	for _, n := range status.Nodes {
		if n.State != "removed" {
			active = append(active, int(n.ID))
		}
	}

	if members := cluster.IDs(r.cluster.Members()); !slices.Equal(active, members) {
		return fmt.Errorf("node %d lists the members %v, not %v", status.Node, active, members)
	}
	for _, g := range status.Groups {
		if g.Moving {
			return fmt.Errorf("group %d has the voters %v and learners %v, and wants %v",
				g.ID, g.Voters, g.Learners, g.WantedVoters)
		}
	}
	return nil
}

// describeStatus returns the verdict and the findings of status as one line.
func describeStatus(status *protocol.Status) string {
	text := fmt.Sprintf("node %d says %s", status.Node, status.Verdict)
	for _, f := range status.Findings {
		text += fmt.Sprintf("; %s: %s", f.Code, f.Text)
	}
	return text
}

// reportTimeout is how long the status and the readiness check may take to report a fault. The docs
// promise a few election timeouts for each. awaitReport allows a third of the time for healing
// (--heal) instead if that is longer, because that flag is raised on a busy machine.
const reportTimeout = 20 * time.Second

// expectedFindings maps each kind of fault to the codes of the findings that report it correctly.
// The finding must also name the node that the fault has struck.
var expectedFindings = map[schedule.Kind][]string{
	schedule.Kill:      {"node_down"},
	schedule.Pause:     {"node_down", "node_silent"},
	schedule.Partition: {"node_down"},
	schedule.HungDisk:  {"disk", "node_failed"},
	schedule.FullDisk:  {"disk", "node_failed", "node_down"},
}

// awaitReport waits until the node that the fault has struck stops reporting ready, and another
// node's status says what is wrong with it. No other fault may be in force.
func (r *run) awaitReport(ctx context.Context, fault *activeFault) error {
	n := fault.nodes[0]
	if fault.Kind.Family() == "disk" && !r.observer.votesInSteadyGroup(n.ID) {
		return nil // without a steady writer, the node may never touch its disk
	}

	limit := max(reportTimeout, r.healTimeout/3)
	err := retry(ctx, limit, func(ctx context.Context) error {
		// If the node can answer at all, it must say that it is not ready (ErrRefused). A paused or
		// dead node cannot answer.
		if fault.Kind != schedule.Pause && n.Running() {
			if err := n.Ready(ctx); err == nil {
				return errors.New("it says that it is ready")
			} else if !errors.Is(err, testbed.ErrRefused) {
				return err
			}
		}
		status, err := r.survey(ctx, fault.others)
		if err == nil && !hasFindingAbout(status, expectedFindings[fault.Kind], n.ID) {
			err = errors.New(describeStatus(status))
		}
		return err
	})
	if err != nil && ctx.Err() == nil {
		r.board.Reject(judgeStatus, "%s at node %d is not reported within %v: %v", fault.Kind, n.ID, limit, err)
		return errRejected
	}
	r.board.Count(judgeStatus, 1)
	return err
}

// namedNodes finds "node 3" and "nodes 1, 3" in the text of a finding.
var namedNodes = regexp.MustCompile(`\bnodes? (\d+(?:, \d+)*)`)

// hasFindingAbout reports whether status is not healthy, and has a finding with one of the codes
// about the node id. A finding names its nodes either in its field Node or in its text.
func hasFindingAbout(status *protocol.Status, codes []string, id int) bool {
	return status.Verdict != protocol.Healthy && slices.ContainsFunc(status.Findings, func(f protocol.Finding) bool {
		named := namedNodes.FindStringSubmatch(f.Text)
		about := int(f.Node) == id || (named != nil && slices.Contains(strings.Split(named[1], ", "), strconv.Itoa(id)))
		return about && slices.Contains(codes, f.Code)
	})
}

// dataLossLine matches the log lines in which a node says that its directory has lost data.
var dataLossLine = regexp.MustCompile(`contradicts what it stored|the log cannot be opened|this disk is no longer usable`)

// divergenceLine matches the log lines in which a node reports that the logs or hashes of replicas
// differ, even if they differed in only one comparison.
var divergenceLine = regexp.MustCompile(`replicas have diverged|replicas of a group differ|differs from a majority`)

// caughtPanic matches the log line in which a node reports a panic that it has survived.
var caughtPanic = regexp.MustCompile(`recovered from a panic`)

// searchLog checks what n has logged since the last search for a divergence, a panic or a loss of
// data. A node repairs a divergence or a loss within seconds, so the status may never show it.
func (r *run) searchLog(n *cluster.Node) error {
	log, err := os.Open(n.Log())
	if err != nil {
		return err
	}
	defer log.Close()
	if _, err := log.Seek(r.logsRead[n.Host()], io.SeekStart); err != nil {
		return err
	}

	r.board.Count(judgeDataKept, 1)
	r.board.Count(judgePanics, 1)
	// r.logsRead has the offset up to which each log was searched. It advances by whole lines.
	for lines := bufio.NewReader(log); ; {
		line, err := lines.ReadString('\n')
		if err == io.EOF { // The node has yet to write the rest of this line.
			return nil
		} else if err != nil {
			return err
		}

		r.logsRead[n.Host()] += int64(len(line))
		line = strings.TrimSpace(line)
		switch {
		case divergenceLine.MatchString(line):
			r.board.Reject(judgeDiverged, "%v logged: %s", n, line)
			return errRejected
		case caughtPanic.MatchString(line):
			r.board.Reject(judgePanics, "%v logged: %s", n, line)
			return errRejected
		case dataLossLine.MatchString(line) && !r.exits.isDamaged(n):
			// A loss of data is acceptable only if the run has damaged the node's files on purpose
			// (isDamaged), which it has not here.
			r.board.Reject(judgeDataKept, "%v logged: %s", n, line)
			return errRejected
		}
	}
}

// countChecks waits until the running nodes have compared replicas and found them equal, and counts
// those comparisons as checks of judgeDiverged. Without this, a cluster that never compares its
// replicas would pass too.
func (r *run) countChecks(ctx context.Context) error {
	// Skip this while some member still runs a released version.
	if r.oldVersion() != "" {
		return nil
	}
	return r.eventually(ctx, judgeDiverged, "replicas compare their hashes", func(ctx context.Context) error {
		agreed := 0.0
		for _, n := range r.cluster.Members() {
			count, err := n.Metric(ctx, `flotilla_checks_total{outcome="agreed"}`)
			if err != nil {
				return err
			}
			agreed += count
		}
		if agreed == 0 {
			return errors.New("no comparison has come to an end")
		}
		// Subtract one, because eventually counts one more check when this function succeeds.
		r.board.Count(judgeDiverged, int(agreed)-1)
		return nil
	})
}

// lastChecks runs at the end of a run. It pauses the writer that keeps the storage busy (r.churn),
// lets the cluster heal, and checks its data. It then stops the nodes, and verifies their files
// offline.
func (r *run) lastChecks(ctx context.Context) error {
	r.churn.quiet.Store(true)
	if err := r.awaitHealing(ctx); err != nil {
		return err
	}

	r.checkLeaks()
	if r.cluster.IsEtcd() {
		return nil
	}
	if err := r.checkTenants(ctx, everyTenant); err != nil {
		return err
	}
	// Check that the run has switched keyspaces between the cluster and the standby often enough.
	if err := r.checkSwitchCount(); err != nil {
		return err
	}

	// Check every replica of the run's large keyspace.
	if err := r.checkBulkEverywhere(ctx, judgeBulk); err != nil {
		return err
	}
	if err := r.checkBackup(ctx); err != nil {
		return err
	}
	if err := r.countChecks(ctx); err != nil {
		return err
	}

	r.printf("stopping the nodes, and verifying their files")
	var stopping errgroup.Group
	for _, n := range r.allNodes() {
		stopping.Go(func() error { return r.stop(ctx, n) })
	}
	if err := stopping.Wait(); err != nil {
		return err
	}

	for _, n := range r.allNodes() {
		r.board.Count(judgeExits, 1)
		r.board.Count(judgeFiles, 1)
		_, err := r.cluster.Run(ctx, "offline", "verify", "--data", n.Data)
		if err != nil && ctx.Err() == nil {
			r.board.Reject(judgeFiles, "%v: %v", n, err)
			return errRejected
		}
		if err := r.searchLog(n); err != nil {
			return err
		}
	}
	return ctx.Err()
}
