package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/client/protocol"
	"flotilla/integration/chaos/cluster"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/internal/testbed"
)

// When the path between two nodes breaks, a third carries their datagrams in envelopes. This file
// has the fault that such a detour must hide, and turns detours off for the cuts that Raft is to
// feel.

const (
	// probePause is the pause between two probes of one node during a hidden cut.
	probePause = 100 * time.Millisecond
	// settingDelay is the time that the nodes get to act on a new setting.
	settingDelay = 500 * time.Millisecond
)

// hideCut breaks paths that have a detour, and keeps them broken until they are judged. So the
// judges can wait for a slow machine, and still fail a cluster that needs the paths back. The fault
// has a step of its own, so nothing excuses a failure.
func (r *run) hideCut(ctx context.Context, active *activeFault) error {
	if r.cluster.IsEtcd() {
		return r.injectNetworkFault(ctx, active)
	}
	names, err := r.makeCanaries(ctx, active, 1)
	if err != nil {
		return err
	}
	groups, err := r.groupsAt(ctx, active.nodes[0], names)
	if err != nil {
		return err
	}

	// With the canary's leader at one end, the requests of the other end need the detour.
	ranked := slices.Concat(active.nodes, active.others)
	moveToFront(ranked[1:], func(n *cluster.Node) bool { return n.ID == int(groups[names[0]].Leader) })
	active.nodes, active.others = ranked[:2], ranked[2:]

	before, err := r.countPassedOn(ctx)
	if err != nil {
		return err
	}
	fault, links := linkFault(active, cluster.IDs(active.nodes), cluster.IDs(active.others))
	heal, err := r.network.Inject(fault, links)
	if err != nil {
		return err
	}
	active.detail = fmt.Sprintf("%s: %v", describeNetworkFault(fault), links)
	return errors.Join(r.checkHidden(ctx, active, names[0], links, before), heal())
}

// checkHidden demands that all nodes serve although links are broken, that a detour is the reason,
// and that status tells of it. before is from before the cut.
func (r *run) checkHidden(
	ctx context.Context,
	active *activeFault,
	canary string,
	links []network.Link,
	before passedOn,
) error {
	during := fmt.Sprintf("during %s of %v, ", active.Name(), links)
	began := time.Now()
	err := each(ctx, r.cluster.Members(), func(ctx context.Context, n *cluster.Node) error {
		what := fmt.Sprintf("%s%v serves for %v without an error", during, n, active.For)
		return r.eventually(ctx, judgeDetours, what, func(ctx context.Context) error {
			err := probeFor(ctx, n, canary, active.For)
			if err != nil {
				r.logf("%s%v has failed a request: %v", during, n, err)
			}
			return err
		})
	})
	if err != nil {
		return err
	}
	served := time.Since(began)

	// The second after the cut is left out, because a write may have been under way.
	err = r.eventually(ctx, judgeDetours, during+"all groups take writes", func(context.Context) error {
		return r.observer.servedSince(began.Add(time.Second))
	})
	if err != nil {
		return err
	}

	err = r.eventually(ctx, judgeStatus, during+"status names the path", func(ctx context.Context) error {
		status, err := r.survey(ctx, r.cluster.Members())
		if err == nil && !reportsDetour(status, links) {
			err = errors.New(describeStatus(status))
		}
		return err
	})
	if err != nil {
		return err
	}

	after, err := r.countPassedOn(ctx)
	if err != nil {
		return err
	}
	envelopes := after.since(before)
	active.detail += fmt.Sprintf("; all nodes had served after %.1f s, and %d envelopes were passed on",
		served.Seconds(), envelopes)
	if envelopes == 0 {
		r.board.Reject(judgeDetours, "%sno envelope was passed on", during)
		return errRejected
	}
	r.board.Count(judgeDetours, 1)
	return nil
}

// probeFor probes a keyspace at n again and again, until the duration has passed or a probe fails.
func probeFor(ctx context.Context, n *cluster.Node, keyspace string, duration time.Duration) error {
	for end := time.Now().Add(duration); time.Now().Before(end); testbed.Sleep(ctx, probePause) {
		if _, err := probe(ctx, n, keyspace); err != nil {
			return err
		}
	}
	return nil
}

// reportsDetour reports whether status is not healthy, and has a detour between the ends of a link.
func reportsDetour(status *protocol.Status, links []network.Link) bool {
	return status.Verdict != protocol.Healthy && slices.ContainsFunc(status.Findings, func(f protocol.Finding) bool {
		there := network.Link{From: int(f.From), To: int(f.To)}
		back := network.Link{From: there.To, To: there.From}
		return f.Code == "path_detour" && (slices.Contains(links, there) || slices.Contains(links, back))
	})
}

// withoutDetours runs a step while the setting detours is off. It demands that no envelope is
// passed on meanwhile, since the step's cut would then test less than it seems to.
func (r *run) withoutDetours(ctx context.Context, step func() error) error {
	if err := r.retryCommand(ctx, "cluster", "set", "detours", "off"); err != nil {
		return err
	}
	testbed.Sleep(ctx, settingDelay)
	before, err := r.countPassedOn(ctx)
	if err != nil {
		return err
	}
	if err := step(); err != nil {
		return err
	}

	after, err := r.countPassedOn(ctx)
	if err != nil {
		return err
	}
	if envelopes := after.since(before); envelopes > 0 {
		r.board.Reject(judgeRealCuts, "%d envelopes were passed on while the setting detours was off", envelopes)
		return errRejected
	}
	r.board.Count(judgeRealCuts, 1)
	return r.retryCommand(ctx, "cluster", "set", "detours", "on")
}

// passedOn says how many envelopes each process has passed on, by its pid.
type passedOn map[int]int

// since returns how many more the processes have passed on that were there before.
func (after passedOn) since(before passedOn) (envelopes int) {
	for pid, count := range after {
		if earlier, lived := before[pid]; lived {
			envelopes += count - earlier
		}
	}
	return envelopes
}

// countPassedOn asks all members, which must be running.
func (r *run) countPassedOn(ctx context.Context) (passedOn, error) {
	counts := passedOn{}
	for _, n := range r.cluster.Members() {
		err := retry(ctx, r.healTimeout, func(ctx context.Context) error {
			count, err := n.Metric(ctx, "flotilla_transport_envelopes_total", `kind="passed_on"`)
			counts[n.Pid()] = int(count)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("count the envelopes of %v: %w", n, err)
		}
	}
	return counts, nil
}
