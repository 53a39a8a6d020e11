package helm

import (
	"context"
	"fmt"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
)

// refuseOlderImage fails if the cluster's upgrade level is above level.Top, the highest that this
// program knows. A node of this program could not run in such a cluster. The chart's jobs run the
// image that the pods are about to get, so a rollback that goes too far stops here, before the
// first pod is lost. If the nodes cannot report their level, the check passes, because such nodes
// are older than this program.
func refuseOlderImage(ctx context.Context, nodes Nodes) error {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	if u, err := ops.ShowUpgrade.Call(ctx, nodes, ops.None{}); err == nil && u.Level > level.Top {
		return &RefusalError{
			fmt.Sprintf("the cluster is at upgrade level %d, and this image knows levels up to %d", u.Level, level.Top),
			fmt.Sprintf("use an image of flotilla %s or later", u.OldestVersion),
		}
	}
	return nil
}

// finalize raises the cluster to r.UpgradeLevel, the chart's value "upgradeLevel", once all pods
// run a version that knows that level. The value 0 asks for nothing.
//
// A finalized upgrade cannot be rolled back, so finalize never goes beyond r.UpgradeLevel. For
// example, a 4 that is left in the chart's values must not finalize a later upgrade to level 5. But
// FinalizeUpgrade takes no level, and always goes to the highest that the nodes know, u.Top. So
// finalize calls it only if r.UpgradeLevel, u.Top and this program's level.Top are all equal.
func (r *Release) finalize(ctx context.Context, pods int) error {
	if r.UpgradeLevel == 0 {
		return nil
	}
	return r.awaitOrRefuse(ctx, func() error {
		nodes, _, err := r.connect(ctx, pods)
		if err != nil {
			return err
		}
		defer nodes.Close()

		u, err := ops.ShowUpgrade.Call(ctx, nodes, ops.None{})
		switch {
		case err != nil || u.Level >= r.UpgradeLevel:
			return err
		case r.UpgradeLevel != level.Top:
			return &RefusalError{
				fmt.Sprintf("the cluster is at upgrade level %d, and this image can raise it to %d only",
					u.Level, level.Top),
				fmt.Sprintf("set the value 'upgradeLevel' to %d, or to 0 so that you can still roll back", level.Top),
			}
		case u.Top != level.Top:
			return fmt.Errorf("a pod still runs another image, which knows the levels up to %d", u.Top)
		}

		u, err = ops.FinalizeUpgrade.Call(ctx, nodes, ops.None{})
		if err == nil {
			r.Log.Info("finalized the upgrade", "upgrade_level", u.Level)
		}
		return err
	})
}
