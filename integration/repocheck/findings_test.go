package repocheck_test

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/token"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"flotilla/internal/admin/findings"
	"flotilla/internal/testutil/testenv"
)

// productSources are the files that can put a text before a user.
func productSources(t *testing.T) []sourceFile {
	return slices.DeleteFunc(slices.Clone(sources(t)), func(f sourceFile) bool {
		return f.isTest() || strings.HasPrefix(f.path, "integration/") || f.pkg() == "internal/admin/findings"
	})
}

// stringOf returns the value of a string literal or of a sum of them. Any other expression stands as a NUL.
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

// lastName returns b for the expressions b and a.b.
func lastName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}

var findingCode = regexp.MustCompile(`^[a-z_]+$`)

// codesIn returns the codes in a file that names a level of findings. A code is the value of a field Code, the argument after a level,
// the first argument of a helper called warn, or a constant with an underscore.
func codesIn(f sourceFile) (codes []string) {
	levels := []string{"LevelOutage", "LevelFault", "LevelWarning"}
	if !slices.ContainsFunc(levels, func(level string) bool { return uses(f, "protocol", level) }) {
		return nil
	}
	takeIf := func(isCode bool, e ast.Expr) {
		if isCode && findingCode.MatchString(stringOf(e)) {
			codes = append(codes, stringOf(e))
		}
	}
	for n := range ast.Preorder(f.ast) {
		switch n := n.(type) {
		case *ast.KeyValueExpr:
			takeIf(lastName(n.Key) == "Code", n.Value)
		case *ast.AssignStmt:
			for i, value := range n.Rhs {
				takeIf(lastName(n.Lhs[i]) == "Code", value)
			}
		case *ast.CallExpr:
			for i, arg := range n.Args {
				takeIf(i == 0 && lastName(n.Fun) == "warn" || i > 0 && slices.Contains(levels, lastName(n.Args[i-1])), arg)
			}
		case *ast.ValueSpec:
			for _, value := range n.Values {
				takeIf(strings.Contains(stringOf(value), "_"), value)
			}
		}
	}
	return codes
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
	page, reported := troubleshooting(t), map[string]bool{}
	for _, f := range productSources(t) {
		for _, code := range codesIn(f) {
			if reported[code] = true; findings.Runbook(code) == "" {
				t.Errorf("%s reports %s, which has no row in internal/admin/findings/table.go", f.path, code)
			}
		}
	}
	for _, k := range findings.Table {
		if !reported[k.Code] {
			t.Errorf("nothing reports the finding %s", k.Code)
		}
		if entry(page, k.Code) == "" {
			t.Errorf("%s has no section \"### %s\"", findings.Page, k.Code)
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
		if want := "http://localhost:7480/" + findings.Page + "#" + strings.ToLower(title); r.Annotations["runbook_url"] != want {
			t.Errorf("%s needs the annotation runbook_url: %s", r.Alert, want)
		}
		if text := entry(page, title); text == "" || title != r.Alert && !strings.Contains(text, "`"+r.Alert+"`") {
			t.Errorf("%s has no section \"### %s\" that names %s", findings.Page, title, r.Alert)
		}
	}
	for _, k := range findings.Table {
		for _, name := range k.Alerts {
			if !slices.ContainsFunc(rules, func(r alertRule) bool { return r.Alert == name }) {
				t.Errorf("the row of %s names the alert %s, which does not exist", k.Code, name)
			}
		}
	}
}

const findingsHead = `# Findings and alerts

Each name links to its entry in the troubleshooting guide, which says what to do.

## Findings

The [status](status.md#verdict-and-findings) reports these. An outage makes its verdict "unavailable" and a fault "degraded". A warning leaves it "healthy".

| code | level | meaning |
|---|---|---|
`

const alertsHead = `
## Alerts

These are the Prometheus rules of [alerts.yaml](../../deploy/prometheus/alerts.yaml), on a node's [metrics](metrics.md).
Each has a [runbook link](status.md#runbook-links).

| alert | severity | summary | fires if | for |
|---|---|---|---|---|
`

func TestFindingsReference(t *testing.T) {
	var page strings.Builder
	page.WriteString(findingsHead)
	for _, k := range findings.Table {
		fmt.Fprintf(&page, "| [`%s`](../troubleshooting.md#%[1]s) | %s | %s |\n", k.Code, k.Level, k.Meaning)
	}
	page.WriteString(alertsHead)
	for _, r := range alertRules(t) {
		fmt.Fprintf(&page, "| [`%s`](../troubleshooting.md#%s) | %s | %s | `%s` | %s |\n", r.Alert, strings.ToLower(findings.EntryOf(r.Alert)),
			r.Labels["severity"], r.Annotations["summary"], strings.ReplaceAll(r.Expr, "|", `\|`), cmp.Or(r.For, "-"))
	}
	testenv.GeneratedPage(t, "docs/reference/findings.md", page.String())
}
