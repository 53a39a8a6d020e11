package shell

import (
	"fmt"
	"os"
	"strings"
)

// Release names a release of the Helm chart as NAMESPACE/NAME. In its pods, some things are done
// through Helm, and advice must say so.
type Release string

// ChartRelease returns the release in whose pod this process runs, or "".
func ChartRelease() Release { return Release(os.Getenv("CHART_RELEASE")) }

// Upgrade returns the command that upgrades the release with its present values.
func (r Release) Upgrade() string {
	namespace, name, _ := strings.Cut(string(r), "/")
	return fmt.Sprintf("helm -n %s upgrade %s CHART --reset-then-reuse-values", namespace, name)
}

// RecoverCommand returns the command that shows the plan of a recovery, in backquotes.
func (r Release) RecoverCommand() string { return "`" + r.Upgrade() + " --set disaster=recover`" }

// DisasterAdvice names the steps after the loss of most or all volumes.
func (r Release) DisasterAdvice() string {
	return "if most volumes are lost, " + r.RecoverCommand() +
		" shows a plan; if all are, set disaster='restore --from=PLACE' instead " +
		"(docs/reference/helm.md#disasters)"
}
