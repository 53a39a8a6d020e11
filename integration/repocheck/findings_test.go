package repocheck_test

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/token"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"flotilla/internal/admin/status/findings"
	"flotilla/internal/testutil/testenv"
)

// productSources are the files that can put a text before a user.
func productSources(t *testing.T) []sourceFile {
	return slices.DeleteFunc(slices.Clone(sources(t)), func(f sourceFile) bool {
		return f.isTest() ||
			strings.HasPrefix(f.path, "integration/") ||
			strings.HasPrefix(f.path, "internal/admin/status/findings/")
	})
}

// stringOf returns the value of a string literal or of a sum of them. Any other expression stands
// as a NUL.
func stringOf(n ast.Node) string {
	if sum, ok := n.(*ast.BinaryExpr); ok && sum.Op == token.ADD {
		return stringOf(sum.X) + stringOf(sum.Y)
	}
	if literal, ok := n.(*ast.BasicLit); ok && literal.Kind == token.STRING {
		text, _ := strconv.Unquote(literal.Value)
		return text
	}
	return "\x00"
}

func troubleshooting(t *testing.T) string {
	page, err := os.ReadFile(findings.Page)
	check(t, err)
	return string(page)
}

// entry returns the text under a title of the troubleshooting guide, or "".
func entry(page, title string) string {
	_, text, _ := strings.Cut(page, "\n### "+title+"\n")
	text, _, _ = strings.Cut(text, "\n##")
	return strings.TrimSpace(text)
}

func TestEveryFindingHasAnEntry(t *testing.T) {
	page := troubleshooting(t)
	for _, k := range findings.Table {
		if entry(page, k.Code) == "" {
			t.Errorf("%s has no section \"### %s\"", findings.Page, k.Code)
		}
	}
}

var (
	declaredKind = regexp.MustCompile(`(?m)^\t(\w+) += `)
	// emittedKind matches a kind that is passed on. Code that only recognizes a finding reads the
	// kind's Code.
	emittedKind = regexp.MustCompile(`\bfindings\.(\w+)(?:,|\.FaultIf)`)
	// findingLiteral matches a finding that bypasses package emit, and so could have a code that is
	// not declared.
	findingLiteral = regexp.MustCompile(`protocol\.Finding\{[{\s]*\w+:`)
)

func TestFindingsAreDeclaredAndEmitted(t *testing.T) {
	emitted := map[string]bool{}
	for _, f := range productSources(t) {
		text, err := os.ReadFile(f.path)
		check(t, err)
		for _, m := range emittedKind.FindAllSubmatch(text, -1) {
			emitted[string(m[1])] = true
		}
		if findingLiteral.Match(text) {
			t.Errorf("%s makes a finding by hand: declare it in internal/admin/status/findings/table.go, and use package emit",
				f.path)
		}
	}

	table, err := os.ReadFile("internal/admin/status/findings/table.go")
	check(t, err)
	declared := declaredKind.FindAllSubmatch(table, -1)
	if len(declared) != len(findings.Table) {
		t.Fatalf("table.go names %d findings, and Table has %d", len(declared), len(findings.Table))
	}

	for _, m := range declared {
		if !emitted[string(m[1])] {
			t.Errorf("nothing reports the finding %s", m[1])
		}
	}
}

type alertRule struct {
	Alert, Expr, For    string
	Labels, Annotations map[string]string
}

func alertRules(t *testing.T) (rules []alertRule) {
	text, err := os.ReadFile("deploy/prometheus/alerts.yaml")
	check(t, err)
	var file struct{ Groups []struct{ Rules []alertRule } }
	check(t, yaml.Unmarshal(text, &file))
	for _, g := range file.Groups {
		rules = append(rules, g.Rules...)
	}
	return rules
}

func TestEveryAlertLinksToAnEntry(t *testing.T) {
	page, rules := troubleshooting(t), alertRules(t)
	for _, r := range rules {
		title := findings.EntryOf(r.Alert)
		want := "http://localhost:7480/" + findings.Page + "#" + strings.ToLower(title)
		if r.Annotations["runbook_url"] != want {
			t.Errorf("%s needs the annotation runbook_url: %s", r.Alert, want)
		}
		text := entry(page, title)
		if text == "" || title != r.Alert && !strings.Contains(text, "`"+r.Alert+"`") {
			t.Errorf("%s has no section \"### %s\" that names %s", findings.Page, title, r.Alert)
		}
	}

	for _, k := range findings.Table {
		for _, name := range k.Alerts {
			if !slices.ContainsFunc(rules, func(r alertRule) bool { return r.Alert == name }) {
				t.Errorf("the finding %s names the alert %s, which does not exist", k.Code, name)
			}
		}
	}
}

// unalerted are the findings that no rule is to report, because an operator has chosen what they
// say, or because it is normal.
var unalerted = []*findings.Kind{
	findings.KeyspaceSuspended, findings.Maintenance, findings.ReplacementOff, findings.ChecksOff,
	findings.Versions, findings.NoReport,
}

// alertedAlong are the findings that a rule reports although they do not share its entry.
var alertedAlong = map[string][]*findings.Kind{
	"FlotillaNodeDown":      {findings.NodeFailed},
	"FlotillaReplicasShort": {findings.Rebuilding},
	"FlotillaStandbyUnmet":  {findings.StandbyConflict, findings.StandbyOrphan},
	"FlotillaLinkFailing": {
		findings.LinkQuota, findings.LinkStalled, findings.LinkVoters, findings.SourceMembers,
		findings.SourceSuspended, findings.SourceUnreachable, findings.SourceCredentials, findings.SourceRestored,
		findings.SourceMoved, findings.SourceReplaced, findings.SourceUnfenced, findings.SourceWritten,
	},
}

func TestEveryFindingRaisesOneAlert(t *testing.T) {
	rules := alertRules(t)
	general := rules[slices.IndexFunc(rules, func(r alertRule) bool { return r.Alert == "FlotillaFinding" })]
	var patterns []string
	for _, m := range regexp.MustCompile(`code!~"([^"]*)"`).FindAllStringSubmatch(general.Expr, -1) {
		patterns = append(patterns, m[1])
	}
	leftOut := regexp.MustCompile("^(" + strings.Join(patterns, "|") + ")$")

	elsewhere := slices.Concat(slices.Collect(maps.Values(alertedAlong))...)
	for _, k := range findings.Table {
		want := len(k.Alerts) > 0 || slices.Contains(elsewhere, k) || slices.Contains(unalerted, k)
		if got := leftOut.MatchString(k.Code); got != want {
			t.Errorf("%s leaves out %s: %v, want %v", general.Alert, k.Code, got, want)
		}
	}
}

// severityOf returns a rule's severity for the reference. One that is a template follows the level
// of the finding.
func severityOf(r alertRule) string {
	if strings.Contains(r.Labels["severity"], "{{") {
		return "critical, unless the finding is a warning"
	}
	return r.Labels["severity"]
}

const findingsHead = `# Findings and alerts

Each name links to its entry in the troubleshooting guide, which says what it means and what to do.

## Findings

The [status](status.md#verdict-and-findings) reports these. An outage makes its verdict "unavailable" and a fault "degraded". A warning leaves it "healthy".

| level | codes |
|---|---|
`

const alertsHead = `
## Alerts

[alerts.yaml](../../deploy/prometheus/alerts.yaml) has these Prometheus rules, on the metrics of [a node](metrics.md) and of
[the controller](keyspace-resource.md#monitoring). Each has a [runbook link](status.md#runbook-links).

| alert | severity | fires if | for |
|---|---|---|---|
`

func TestFindingsReference(t *testing.T) {
	var levels []string
	codes := map[string][]string{}
	for _, k := range findings.Table {
		level := k.Level
		if k.MayBeFault {
			level = "fault or " + level
		}
		if codes[level] == nil {
			levels = append(levels, level)
		}
		codes[level] = append(codes[level], fmt.Sprintf("[`%s`](../troubleshooting.md#%[1]s)", k.Code))
	}

	var page strings.Builder
	page.WriteString(findingsHead)
	for _, level := range levels {
		fmt.Fprintf(&page, "| %s | %s |\n", level, strings.Join(slices.Sorted(slices.Values(codes[level])), ", "))
	}

	page.WriteString(alertsHead)
	for _, r := range alertRules(t) {
		fmt.Fprintf(&page, "| [`%s`](../troubleshooting.md#%s) | %s | `%s` | %s |\n",
			r.Alert, strings.ToLower(findings.EntryOf(r.Alert)),
			severityOf(r), strings.ReplaceAll(r.Expr, "|", `\|`), cmp.Or(r.For, "-"))
	}
	testenv.GeneratedPage(t, "docs/reference/findings.md", page.String())
}
