package repocheck_test

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"
)

// worksForKeyspaces has the packages whose goroutines handle what tenants have written.
var worksForKeyspaces = []string{
	"mvcc", "server/keyspaces", "server/etcd", "internal/host/replica/repair", "internal/host/replica/hashcheck",
	"server/backup", "server/backup/internal/contents", "server/backup/internal/local", "server/backup/internal/progress",
	"server/backup/internal/read", "server/backup/internal/ship", "server/backup/internal/timeline",
}

// mayStartUnguarded has the functions that start a goroutine or a timer without a guard.
var mayStartUnguarded = []string{
	// These only wait, cancel, count or free.
	"repair.Repairer.serveState", "local.Node.WhileFollowed",
	"contents.download.readOnce", "contents.download.openAndRead",
	"local.Node.Abandon", "local.ListingJobs[T].park", "contents.IndexCache.KeepIndexes", "keyspaces.askUntil",
	"keyspaces.tempFiles.store", "etcd.conn.disconnectAt", "etcd.call.recvRequest",
	"etcd.grpcReceiver.recvFrom", "etcd.conn.disconnectIfStarving", "etcd.conn.scheduleMove",
	"etcd.passwordChecks.finish", "etcd.Server.callWhileAlive", "etcd.Server.Close", "etcd.workQueue.run",
	"etcd.issuedTokens.keep", "keyspaces.Snapshot.remindHolder",
	"etcd.tokensInUse.set", "etcd.tokensInUse.sweep", "etcd.watchCall.detectStall", "etcd.webSocket.Read",
	"etcd.call.refuseWatches", "etcd.call.serveUntilMove",
	// These serve connections or the node, before any keyspace is known.
	"etcd.listener.run", "repair.Directory.Run",
	// These start work that guards each of its steps.
	"ship.Start", "local.beginListingJob", "etcd.Serve", "etcd.passwordChecks.join",
}

// A panic in a goroutine without a guard ends the node for all tenants. The test goes by names,
// because it has no type information.
func TestGoroutinesForKeyspacesAreGuarded(t *testing.T) {
	for _, f := range sources(t) {
		if f.isTest() || !slices.Contains(worksForKeyspaces, f.pkg()) {
			continue
		}
		for _, decl := range f.ast.Decls {
			fn, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			name := f.ast.Name.Name + "."
			if fn.Recv != nil {
				name += strings.TrimPrefix(types.ExprString(fn.Recv.List[0].Type), "*") + "."
			}
			name += fn.Name.Name
			for n := range ast.Preorder(fn) {
				if startsGoroutine(n) && !namesGuard(n) && !slices.Contains(mayStartUnguarded, name) {
					t.Errorf("%s: %q starts a goroutine without a guard: see package internal/util/guard",
						fset.Position(n.Pos()), name)
				}
			}
		}
	}
}

func startsGoroutine(n ast.Node) bool {
	if call, ok := n.(*ast.CallExpr); ok {
		callee := types.ExprString(call.Fun)
		return strings.HasSuffix(callee, ".Go") || callee == "time.AfterFunc"
	}
	_, ok := n.(*ast.GoStmt)
	return ok
}

func namesGuard(start ast.Node) bool {
	for n := range ast.Preorder(start) {
		if name, ok := n.(*ast.Ident); ok && strings.Contains(strings.ToLower(name.Name), "guard") {
			return true
		}
	}
	return false
}
