//go:build integration

package library_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
)

// A failed Apply takes its group out of service, so each proposal goes to a group of its own.
func TestFailedApplyIsTheCauseOfAnUnknownOutcome(t *testing.T) {
	ways := map[string]func(*flotilla.Group, context.Context, []byte) (flotilla.Result, error){
		"Propose":     (*flotilla.Group).Propose,
		"ProposeWait": (*flotilla.Group).ProposeWait,
		"ProposeAsync": func(g *flotilla.Group, ctx context.Context, data []byte) (flotilla.Result, error) {
			return g.ProposeAsync(ctx, data).Result()
		},
	}
	places := []string{"leader", "follower", "no replica"}
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 4, flotilla.Config{NewMachine: newSavedCounter, Groups: len(ways) * len(places)})
		time.Sleep(time.Minute) // leaderships settle
		var group flotilla.GroupID
		for way, propose := range ways {
			for _, place := range places {
				group++
				origin := c.Node(nodeAt(c, group, place))
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				_, err := propose(origin.Group(group), ctx, []byte("no number"))
				cancel()

				if flotilla.CodeOf(err) != flotilla.CodeUnknownOutcome ||
					!strings.Contains(err.Error(), strconv.ErrSyntax.Error()) {
					t.Errorf("%s, %s: the error is %v", way, place, err)
				}
				wrapsCause := errors.Is(err, strconv.ErrSyntax) && errors.As(err, new(*strconv.NumError))
				if place != "no replica" && !wrapsCause {
					t.Errorf("%s, %s: the error does not wrap the machine's: %v", way, place, err)
				}
			}
		}
	})
}

// nodeAt returns a node that is the group's "leader", a "follower", or has "no replica".
func nodeAt(c *clustertest.Cluster, group flotilla.GroupID, place string) flotilla.NodeID {
	leader := c.Leader(group)
	if place == "leader" {
		return leader
	}
	nodes := c.Running()
	return nodes[slices.IndexFunc(nodes, func(id flotilla.NodeID) bool {
		_, hasReplica := c.Node(id).Replica(group)
		return id != leader && hasReplica == (place == "follower")
	})]
}
