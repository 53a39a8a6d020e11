package tenancy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/util/syncutil"
)

// This file decides the condition Ready of a Keyspace resource, which says whether its clients can
// read and write. For example, a resource whose keyspace has lost its quorum is not ready, even if
// all its Secrets are in place.
//
// Package serving judges each keyspace from its status, as it does for `flotilla status`. A trial
// request with the tenant's certificate would tell too, but would wake a sleeping keyspace.
//
// The status normally comes from the last background poll (p.observed), so an idle resource costs
// no request of its own. But that poll is seconds old, and may not know a new keyspace. So before
// the condition changes, the method survey asks the cluster again.

// verdict says which of a resource's keyspaces does not serve, and what the obstacle is. It is zero
// if they all serve. An obstacle is Brief if it ends within seconds, as an election does.
type verdict struct {
	serving.Obstacle
	keyspace string
}

// worse returns the verdict that matters more. Any obstacle matters more than none, and a lasting
// one more than a brief one. Between equals, v wins.
func (v verdict) worse(next verdict) verdict {
	if next.Obstacle != serving.None && (v.Obstacle == serving.None || (v.Brief && !next.Brief)) {
		return next
	}
	return v
}

// err returns nil if v has no obstacle. Otherwise it returns a refusal, an error with a reason for
// the condition Ready, whose text also says what to do next.
func (v verdict) err() error {
	if v.Obstacle == serving.None {
		return nil
	}
	return refuse(v.Reason, "keyspace %s %s: %s", v.keyspace, v.Text, v.Next.For(v.keyspace))
}

// whyNotReady returns why the resource is not ready, or nil if it is. It runs at the end of a
// reconciliation, and stepsErr is the result of ensureDeclared. It looks at all keyspaces that the
// tenant may use (p.record.active).
func (p *reconciliation) whyNotReady(ctx context.Context, stepsErr error) error {
	var polled verdict
	for _, c := range p.record.active() {
		polled = polled.worse(verdict{p.observed.keyspaces[c.Keyspace].obstacle, c.Keyspace})
	}
	if stepsErr != nil {
		return explainFailure(stepsErr, polled)
	}

	if err := p.checkAddresses(); err != nil {
		return err
	}
	// The poll is enough if it is current and would leave the condition as it is.
	if v := p.ignoreBrief(polled); !p.pollIsOutdated() && readyCondition(v.err()).Reason == p.reportedReason() {
		return v.err()
	}

	surveyed, err := p.survey(ctx)
	// The survey may have seen a short-lived state that no poll sees. The controller reconciles
	// again only when two polls differ, so that state would stay in the resource's status. To
	// prevent that, pollDisagrees asks for another reconciliation soon.
	p.pollDisagrees = surveyed != polled && !p.hasNewKeyspace()
	if err != nil {
		return err
	}
	return p.ignoreBrief(surveyed).err()
}

// explainFailure returns the error to report for a step that has failed with stepErr. If that error
// explains nothing, or only says that flotilla is unreachable, a keyspace that the poll has found
// down is the better explanation.
func explainFailure(stepErr error, polled verdict) error {
	keyspaceIsDown := polled.Obstacle == serving.NoQuorum || polled.Obstacle == serving.Stuck
	if !keyspaceIsDown {
		return stepErr
	}
	if errors.Is(stepErr, errUnreachable) {
		return polled.err()
	}
	// A refusal explains the failure, and so does a conflict with another writer in Kubernetes.
	_, refused := errors.AsType[*refusal](stepErr)
	if refused || apierrors.IsConflict(stepErr) {
		return stepErr
	}
	return polled.err()
}

// reportedReason returns the reason of the resource's condition Ready, or "" if there is no such
// condition for the present spec.
func (p *reconciliation) reportedReason() string {
	c := meta.FindStatusCondition(p.resource.Status.Conditions, conditionReady)
	if c != nil && c.ObservedGeneration == p.resource.Generation {
		return c.Reason
	}
	return ""
}

// ignoreBrief returns the zero verdict if v's obstacle is brief and the resource's condition says
// that it is ready. Otherwise it returns v. That keeps the condition from changing at every
// election.
func (p *reconciliation) ignoreBrief(v verdict) verdict {
	if v.Brief && p.reportedReason() == reasonAvailable {
		return verdict{}
	}
	return v
}

// hasNewKeyspace reports whether a keyspace was created or replaced after the last poll.
func (p *reconciliation) hasNewKeyspace() bool {
	return slices.ContainsFunc(p.record.active(), func(c *claim) bool {
		return p.observed.keyspaces[c.Keyspace].group != p.state.Keyspaces[c.Keyspace].Group
	})
}

// pollIsOutdated reports whether flotilla's catalog (p.state), as this reconciliation has read or
// changed it, differs from the last poll in a keyspace's group, quota or suspension.
func (p *reconciliation) pollIsOutdated() bool {
	return p.hasNewKeyspace() || slices.ContainsFunc(p.record.active(), func(c *claim) bool {
		polled := p.observed.keyspaces[c.Keyspace]
		actual := p.state.Keyspaces[c.Keyspace]
		return polled.quotaBytes != actual.Quota || actual.Suspended != (polled.obstacle == serving.Suspended)
	})
}

// survey asks the cluster for the present verdict. It waits a little for a keyspace that is about
// to serve, so that a new resource is ready in its first status.
func (p *reconciliation) survey(ctx context.Context) (verdict, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout+pollInterval)
	defer cancel()
	began := time.Now()
	for {
		v, err := p.surveyOnce(ctx)
		if err != nil || !p.isAboutToServe(v) {
			return v, err
		}
		if time.Since(began) > startTimeout || syncutil.Sleep(ctx, firstRetry) != nil {
			return v, nil
		}
	}
}

// isAboutToServe reports whether the obstacle of v is worth a short wait. That is so for a brief
// one that would be reported, and for a new keyspace that has no leader yet.
func (p *reconciliation) isAboutToServe(v verdict) bool {
	noLeaderYet := v.Obstacle == serving.Unreported || v.Obstacle == serving.NoQuorum
	return p.ignoreBrief(v).Brief || (p.hasNewKeyspace() && noLeaderYet)
}

// surveyOnce asks the cluster about each of the resource's keyspaces, and returns the verdict that
// matters most.
func (p *reconciliation) surveyOnce(ctx context.Context) (v verdict, _ error) {
	for _, c := range p.record.active() {
		k, _, err := p.observed.client.ShowKeyspace(ctx, c.Keyspace)
		// Tolerate ErrNotFound: the nodes in reach may not have heard of a new keyspace yet.
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return v, err
		}
		if err == nil && k.Group != p.state.Keyspaces[c.Keyspace].Group {
			return v, fmt.Errorf("keyspace %s has just been replaced", c.Keyspace)
		}
		// Take the suspension from the catalog. The status shows it only while the keyspace has a
		// leader.
		if p.state.Keyspaces[c.Keyspace].Suspended {
			k.State = protocol.GroupSuspended
		}
		v = v.worse(verdict{serving.Check(k), c.Keyspace})
	}
	return v, nil
}
