package repocheck_test

import (
	"go/ast"
	"slices"
	"testing"
)

// A loop that sleeps, and fails the test once the clock has passed a deadline, is a private copy of
// package poll.
func TestOnePackagePolls(t *testing.T) {
	for _, f := range sources(t) {
		for n := range ast.Preorder(f.ast) {
			if loop, ok := n.(*ast.ForStmt); ok && mentions(loop, "Sleep") && failsAtDeadline(loop) {
				t.Errorf("%s: wait with internal/testutil/poll", fset.Position(loop.Pos()))
			}
		}
	}
}

func failsAtDeadline(loop *ast.ForStmt) bool {
	return slices.ContainsFunc(loop.Body.List, func(s ast.Stmt) bool {
		for branch, ok := s.(*ast.IfStmt); ok; branch, ok = branch.Else.(*ast.IfStmt) {
			if mentions(branch.Cond, "Now", "Since") && mentions(branch.Body, "Fatal", "Fatalf") {
				return true
			}
		}
		return false
	})
}

// mentions reports whether n selects one of the names, from any package or value.
func mentions(n ast.Node, names ...string) bool {
	for n := range ast.Preorder(n) {
		if sel, ok := n.(*ast.SelectorExpr); ok && slices.Contains(names, sel.Sel.Name) {
			return true
		}
	}
	return false
}
