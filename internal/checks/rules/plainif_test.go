package rules_test

import (
	"go/ast"
	"go/types"
	"slices"
)

// checkPlainIf finds the if statements that begin with a statement which sets nothing that their condition names. A reader takes
// such a statement for a part of the condition, although it happens in either case.
func checkPlainIf(sources []source) (findings []string) {
	for _, s := range sources {
		if ast.IsGenerated(s.file) {
			continue
		}
		for n := range ast.Preorder(s.file) {
			if stmt, ok := n.(*ast.IfStmt); ok && stmt.Init != nil && !namesAny(stmt.Cond, setBy(stmt.Init)) {
				findings = append(findings, s.at(stmt)+"the condition names nothing that the statement before it sets: give that its own line")
			}
		}
	}
	return findings
}

// setBy returns the texts of the variables, fields and elements that a statement assigns to.
func setBy(stmt ast.Stmt) (targets []string) {
	switch stmt := stmt.(type) {
	case *ast.AssignStmt:
		for _, target := range stmt.Lhs {
			targets = append(targets, types.ExprString(target))
		}
	case *ast.IncDecStmt:
		targets = append(targets, types.ExprString(stmt.X))
	}
	return targets
}

func namesAny(condition ast.Expr, targets []string) bool {
	for n := range ast.Preorder(condition) {
		if e, ok := n.(ast.Expr); ok && slices.Contains(targets, types.ExprString(e)) {
			return true
		}
	}
	return false
}
