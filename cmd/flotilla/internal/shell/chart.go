package shell

import (
	"fmt"
	"os"
	"strings"
)

// Release names a release of the Helm chart as NAMESPACE/NAME. Under the chart, an operator does
// some tasks, such as a recovery, with helm. The methods return the helm commands that flotilla
// suggests for those when it runs in one of the release's pods.
type Release string

// ChartRelease returns the release in whose pod this process runs, or "" outside such a pod. The
// chart sets the environment variable.
func ChartRelease() Release { return Release(os.Getenv("CHART_RELEASE")) }

// Upgrade returns the command that upgrades the release with its present values.
func (r Release) Upgrade() string {
	namespace, name, _ := strings.Cut(string(r), "/")
	return fmt.Sprintf("helm -n %s upgrade %s CHART --reset-then-reuse-values", namespace, name)
}

// RecoverCommand returns the command that shows the plan of a recovery, in backquotes.
func (r Release) RecoverCommand() string { return "`" + r.Upgrade() + " --set disaster=recover`" }

// RecoverLostDiskCommand is RecoverCommand with --lost-disk for ids, a list with commas. Helm would
// end the value at a plain comma.
func (r Release) RecoverLostDiskCommand(ids string) string {
	return "`" + r.Upgrade() + " --set disaster='recover --lost-disk=" + strings.ReplaceAll(ids, ",", `\,`) + "'`"
}

// DisasterAdvice returns a sentence that tells the operator what to do after the loss of most or
// all volumes.
func (r Release) DisasterAdvice() string {
	return "if most volumes are lost, " + r.RecoverCommand() +
		" shows a plan; if all are, set disaster='restore --from=LOCATION' instead " +
		"(docs/reference/helm.md#disasters)"
}
