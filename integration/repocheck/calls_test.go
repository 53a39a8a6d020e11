package repocheck_test

import (
	"go/ast"
	"go/types"
	"regexp"
	"strings"
	"testing"
)

var (
	// mayCallRaw matches the files that implement calls, and those that use flotilla as other
	// programs do, such as the client of the etcd port that tests share.
	mayCallRaw = regexp.MustCompile(`^((host|group|internal/host/call)\.go$|quictransport/peerrpc/|internal/testutil/etcdcaller/|examples/|integration/)`)
	// notAHost matches the receivers whose Handle or Call is another method: of a peerrpc.Service,
	// an ops.Command, package part, net/http or log/slog.
	notAHost = regexp.MustCompile(`[sS]ervice$|\bop$|^ops\.|^part$|^mux$|^http$|\.Handler$`)
)

// A raw Host.Handle, Host.Call or Group.Call encodes by hand, so nothing makes its two ends agree.
// The test goes by names, because it has no type information.
func TestCallsBetweenNodesAreTyped(t *testing.T) {
	for _, f := range sources(t) {
		if f.isTest() || mayCallRaw.MatchString(f.path) {
			continue
		}
		for n := range ast.Preorder(f.ast) {
			call, ok := n.(*ast.CallExpr)
			if !ok || !isRawCall(call) {
				continue
			}
			// steward.Gauge passes bytes, so the host only relays them. Package
			// steward has the typed service.
			if f.pkg() != "internal/host" || !strings.Contains(types.ExprString(call), "loadService") {
				t.Errorf("%s: %s passes raw bytes: declare a peerrpc.Service, in a variable whose name ends in Service",
					fset.Position(call.Pos()), types.ExprString(call.Fun))
			}
		}
	}
}

func isRawCall(call *ast.CallExpr) bool {
	method, ok := call.Fun.(*ast.SelectorExpr)
	return ok &&
		(method.Sel.Name == "Handle" && len(call.Args) == 2 || method.Sel.Name == "Call" && len(call.Args) >= 3) &&
		!notAHost.MatchString(types.ExprString(method.X))
}
