package helm

import (
	"context"
	"fmt"
	"slices"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
)

// checkImageFits fails if a node of this program could not run in the cluster: because its upgrade
// level is above level.Top, or because a node runs that is older than level.MinServing. The chart's
// jobs run the image that the pods are about to get, so a step that goes too far stops here, before
// the first pod is lost. If the nodes do not answer, the check passes, because the step may be what
// repairs them.
func checkImageFits(ctx context.Context, nodes Nodes) error {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	u, err := ops.ShowUpgrade.Call(ctx, nodes, ops.None{})
	if err != nil {
		return nil
	}
	if u.Level > level.Top {
		return &RefusalError{
			fmt.Sprintf("the cluster is at upgrade level %d, and this image knows levels up to %d", u.Level, level.Top),
			fmt.Sprintf("use an image of flotilla %s or later", u.OldestVersion),
		}
	}
	// A node that has never registered has the level 0.
	isOld := func(n ops.UpgradeNode) bool { return n.Up && n.Level != 0 && n.Level < level.MinServing }
	if slices.ContainsFunc(u.Nodes, isOld) {
		return oldPodsError()
	}
	return nil
}

// oldPodsError refuses an update whose first new pod could not talk to the others, and so would
// never become ready.
func oldPodsError() error {
	last := level.MinServing.Release()
	return &RefusalError{
		fmt.Sprintf("a node runs a flotilla older than %s, beside which this image cannot run", last),
		fmt.Sprintf("first upgrade to the chart and the image of %s, and wait until all pods run it", last),
	}
}

// finalize raises the cluster to r.UpgradeLevel, the chart's value "upgradeLevel", once all pods
// run a version that knows that level. A value up to level.MinServing asks for nothing, because the
// first new pod takes the cluster there by itself.
//
// A finalized upgrade cannot be rolled back, so finalize never goes beyond r.UpgradeLevel. For
// example, an 11 that is left in the chart's values must not finalize a later upgrade to level 12.
// But FinalizeUpgrade takes no level, and always goes to the highest that the nodes know, u.Top. So
// finalize calls it only if r.UpgradeLevel, u.Top and this program's level.Top are all equal.
func (r *Release) finalize(ctx context.Context, pods int) error {
	if r.UpgradeLevel <= level.MinServing {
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
