package repocheck_test

import (
	"go/ast"
	"go/token"
	"strings"
	"testing"
	"unicode/utf8"
)

// The first clause of an if or a switch may declare what the condition tests. A reader overlooks
// any other statement there, such as an assignment or a call.
func TestConditionsHideNoStatement(t *testing.T) {
	for _, f := range sources(t) {
		for n := range ast.Preorder(f.ast) {
			var first ast.Stmt
			switch n := n.(type) {
			case *ast.IfStmt:
				first = n.Init
			case *ast.SwitchStmt:
				first = n.Init
			}
			if first != nil && !isDeclaration(first) {
				t.Errorf("%s: give this statement a line of its own", fset.Position(first.Pos()))
			}
		}
	}
}

func isDeclaration(s ast.Stmt) bool {
	assignment, ok := s.(*ast.AssignStmt)
	return ok && assignment.Tok == token.DEFINE
}

// Comments are read beside a diff, so their prose ends by column 100. Code and tables in a comment,
// which begin with a tab, and the output of an example keep their width.
func TestCommentsAreWrapped(t *testing.T) {
	const (
		maxColumns = 100
		tabColumns = 4
	)
	for _, f := range sources(t) {
		lines := strings.Split(read(t, f.path), "\n")
		for _, group := range f.ast.Comments {
			for _, comment := range group.List {
				if strings.HasPrefix(comment.Text, "// Output:") {
					break
				}
				at := fset.Position(comment.Pos())
				line := strings.TrimRight(lines[at.Line-1], "\r")
				columns := utf8.RuneCountInString(line) + (tabColumns-1)*strings.Count(line, "\t")
				if strings.HasPrefix(comment.Text, "// ") && columns > maxColumns {
					t.Errorf("%s: the comment ends at column %d: wrap it at %d", at, columns, maxColumns)
				}
			}
		}
	}
}
