package connect

import (
	"context"
	"strings"
	"testing"

	"flotilla/client/declared"
	"flotilla/internal/admin/ops"
)

// The nodes may not answer in time.
func TestWithoutAReviewOnlyASettingThatMayCostIsConfirmed(t *testing.T) {
	c := Connection{BaseCtx: t.Context(), Timeout: CostTimeout}
	for setting, wantAsked := range map[string]bool{
		"replication 1":     true,
		"read-replicas 0":   true,
		"compaction 1h":     true,
		"replace-after off": true,
		"audit-writes off":  true,
		"maintenance 2":     false,
		"leader-zones a":    false,
		"balance load":      false,
		"compaction off":    false,
		"replace-after 15m": false,
		"audit-writes on":   false,
	} {
		name, value, _ := strings.Cut(setting, " ")
		settings := map[string]string{name: value}
		for _, f := range []declared.File{
			{Cluster: declared.Cluster{Settings: settings}},
			{Keyspaces: []declared.Keyspace{{Name: "a", Settings: settings}}},
		} {
			plan := c.Review(func(context.Context, ops.Sender, declared.File) (*declared.Plan, error) {
				return nil, context.DeadlineExceeded
			}, f)
			if asked := !LossOf(plan, "Set it?", false).Yes; asked != wantAsked {
				t.Errorf("%s: asked is %v, with the warnings %q", setting, asked, plan.Warnings())
			}
		}
	}
}
