package repocheck_test

import (
	"go/ast"
	"go/types"
	"maps"
	"slices"
	"testing"
)

// contextKeys lists each key under which a context carries a value, as "package key". The text says
// why a caller that passes another context can neither harm data nor turn a guard off.
var contextKeys = map[string]string{
	// These are for what people read.
	"internal/admin/ops changesKey":               "chooses the exit code of a command that has failed",
	"internal/admin/saved progressKey":            "reports the progress of a listing",
	"internal/admin/saved reasonKey":              "reports why a backup is listed",
	"internal/admin/status/diagnose stopwatchKey": "times the steps of a request",
	"server/backup/internal/storage watcherKey":   "finds archived objects, for a warning",

	// Without these, the same work takes more or less time or memory.
	"internal/admin/ops leaderWaitKey":        "gives up sooner on a group without a leader",
	"internal/admin/status/selection setKey":  "narrows a status for one call; preflight.Check sets its own",
	"internal/sys/dnscache entriesKey":        "fills a cache of addresses",
	"internal/util/budget reservationContext": "charges an answer to the memory budget",
	"server/backup/internal/storage startKey": "is a hint for a listing, whose caller skips keys itself",

	// Without this one, the node is stricter.
	"internal/host/cluster/catalogsync modeKey": "lets a read through the library's API go on while group 0 has no leader",

	// These cross a library or a released interface that takes no argument. The code that makes
	// the context hands it over itself, so no caller can put another in its place.
	"cmd/flotilla/internal/cmdline typedFlagsKey": "takes the typed flags through urfave/cli",
	"internal/sys/httplimit connKey":              "takes a connection through net/http",
	"internal/util/certlife connectedKey":         "takes the age of a connection through net/http",
	"internal/util/pipeline memberKey":            "takes a command's place through Engine.Submit and Transport.Forward",
	"quictransport handshakeKey":                  "takes the end of a handshake through quic-go",
	"server delegatedKey":                         "ends a loop through http.DefaultServeMux",
	"server/backup/bucket rulesKey":               "takes a document out of the client for S3",
	"server/backup/internal/storage stampsKey":    "takes stamps out of a Bucket; a missing one breaks the inventory's seal",

	// Only tests set these.
	"integration/hostsim sendContext": "belongs to the simulator",
	"internal/host/probe bucketKey":   "lets a test watch the bucket",
	"internal/host/probe key":         "lets a test reach into a node",
}

// A value in a context is lost in silence when somebody passes another context.
func TestNoContextCarriesWhatProtectsData(t *testing.T) {
	stale := maps.Clone(contextKeys)
	for _, f := range slices.Concat(sources(t), parseModule(t, "deploy/controller")) {
		if f.isTest() {
			continue
		}
		for n := range ast.Preorder(f.ast) {
			key := contextKeyOf(n)
			if key == "" {
				continue
			}
			place := f.pkg() + " " + key
			delete(stale, place)
			if contextKeys[place] == "" {
				t.Errorf("%s: a new value in a context. If data or a guard depends on it, make it an argument. "+
					"Otherwise list %q with the reason.", fset.Position(n.Pos()), place)
			}
		}
	}
	for place := range stale {
		t.Errorf("%q is in no context: take it off the list", place)
	}
}

// contextKeyOf returns the name of the key if n is a call of context.WithValue, and that of the
// receiver's type if n is the method Value of a context. Otherwise it returns "".
func contextKeyOf(n ast.Node) string {
	switch n := n.(type) {
	case *ast.CallExpr:
		if types.ExprString(n.Fun) != "context.WithValue" {
			return ""
		}
		if literal, isLiteral := n.Args[1].(*ast.CompositeLit); isLiteral {
			return types.ExprString(literal.Type)
		}
		return types.ExprString(n.Args[1])
	case *ast.FuncDecl:
		params := n.Type.Params.List
		takesKey := len(params) == 1 && types.ExprString(params[0].Type) == "any"
		if n.Recv != nil && n.Name.Name == "Value" && takesKey {
			return typeName(n.Recv.List[0].Type).Name
		}
	}
	return ""
}
