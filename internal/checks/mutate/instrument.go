package main

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// A change is what a mutant does to a boolean expression or to a statement.
type change string

const (
	// The expression is still evaluated, so its side effects stay.
	negate      change = "negate"
	alwaysTrue  change = "true for"
	alwaysFalse change = "false for"

	// The statement does not run, and its arguments are not evaluated.
	dropCall      change = "drop the call"
	dropStatement change = "drop the statement" // go or defer
)

// neverDropped names the functions whose calls no mutant drops. Without half of a lock every test would crash or hang, and without a
// panic a function may not compile.
var neverDropped = []string{"Lock", "Unlock", "RLock", "RUnlock", "panic", "recover"}

// A mutant is one change of one expression or statement.
type mutant struct {
	key        string // names it in the journal; it stays the same while its function keeps the text
	file       string
	line       int
	start, end int // offsets in the file
	change     change
	text       string // of the expression or statement
}

func (m mutant) String() string { return fmt.Sprintf("%s:%d: %s %s", m.file, m.line, m.change, m.text) }

// An instrumented package has all its mutants compiled in. An environment variable picks one, by its index.
type instrumented struct {
	mutants []mutant
	sources map[string]string // the new content, by path
	digest  string            // of the sources
}

// The environment variables of an instrumented package.
const (
	activeVariable  = "MUTANT"          // the index of the mutant
	reachedVariable = "MUTANTS_REACHED" // a file for the indexes of the mutants that would have changed a result
)

// switchSource is added to an instrumented package. Its parameters are the package's name and the number of mutants.
const switchSource = `package %s

import (
	"os"
	"strconv"
	"sync/atomic"
)

var (
	activeMutant, noMutant = strconv.Atoi(os.Getenv("` + activeVariable + `"))
	reachedMutants         [%d]atomic.Bool
)

func mutateCondition(index int, ifFalse, ifTrue, actual bool) bool {
	mutated := actual && ifTrue || !actual && ifFalse
	if noMutant == nil {
		return index == activeMutant && mutated || index != activeMutant && actual
	}
	if mutated != actual && !reachedMutants[index].Load() && !reachedMutants[index].Swap(true) {
		if f, err := os.OpenFile(os.Getenv("` + reachedVariable + `"), os.O_WRONLY|os.O_APPEND, 0); err == nil {
			f.WriteString(strconv.Itoa(index) + " ")
			f.Close()
		}
	}
	return actual
}
`

// instrument reads files of one package.
func instrument(files []string) (*instrumented, error) {
	p, digest, name := &instrumented{sources: make(map[string]string)}, sha256.New(), ""
	for _, file := range slices.Sorted(slices.Values(files)) {
		source, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		positions := token.NewFileSet()
		tree, err := parser.ParseFile(positions, file, source, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		mutants := findMutants(positions, tree, string(source))
		p.sources[file] = wrap(string(source), mutants, len(p.mutants))
		p.mutants, name = append(p.mutants, mutants...), tree.Name.Name
		fmt.Fprint(digest, p.sources[file])
	}
	p.sources[filepath.Join(filepath.Dir(files[0]), "mutant_switch.go")] = fmt.Sprintf(switchSource, name, len(p.mutants))
	p.digest = fmt.Sprintf("%.8x", digest.Sum(nil))
	return p, nil
}

// findMutants returns the mutants of a file, those of an expression before those of its parts. The condition of an if or a case
// is negated, and made false. That of a loop, and a comparison that is returned, are negated. Each operand of && and || is dropped.
// So is each call that is a statement of its own, also after go or defer.
func findMutants(positions *token.FileSet, tree *ast.File, source string) (mutants []mutant) {
	var function string
	seen := make(map[string]int)
	add := func(e ast.Node, changes ...change) {
		start, end := positions.Position(e.Pos()), positions.Position(e.End())
		text := strings.Join(strings.Fields(source[start.Offset:end.Offset]), " ")
		for _, c := range changes {
			key := fmt.Sprintf("%s %s: %s %s", filepath.ToSlash(start.Filename), function, c, text)
			seen[key]++
			mutants = append(mutants, mutant{fmt.Sprint(key, " #", seen[key]), start.Filename, start.Line, start.Offset, end.Offset, c, text})
		}
	}
	addDrop := func(statement ast.Stmt, e ast.Expr, c change) {
		if call, ok := e.(*ast.CallExpr); ok && !slices.Contains(neverDropped, nameOf(call.Fun)) {
			add(statement, c)
		}
	}
	ast.Inspect(tree, func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.GenDecl:
			return n.Tok != token.CONST
		case *ast.FuncDecl:
			function = n.Name.Name
		case *ast.ExprStmt:
			addDrop(n, n.X, dropCall)
		case *ast.GoStmt:
			addDrop(n, n.Call, dropStatement)
		case *ast.DeferStmt:
			addDrop(n, n.Call, dropStatement)
		case *ast.IfStmt:
			add(n.Cond, negate, alwaysFalse)
		case *ast.ForStmt:
			if n.Cond != nil {
				add(n.Cond, negate)
			}
		case *ast.SwitchStmt:
			for _, clause := range n.Body.List {
				for _, e := range clause.(*ast.CaseClause).List {
					if n.Tag == nil {
						add(e, negate, alwaysFalse)
					}
				}
			}
		case *ast.ReturnStmt:
			for _, e := range n.Results {
				if b, ok := e.(*ast.BinaryExpr); ok && b.Op.Precedence() <= token.EQL.Precedence() {
					add(e, negate)
				}
			}
		case *ast.BinaryExpr:
			neutral, isLogical := map[token.Token]change{token.LAND: alwaysTrue, token.LOR: alwaysFalse}[n.Op]
			for _, operand := range []ast.Expr{n.X, n.Y} {
				if chain, ok := operand.(*ast.BinaryExpr); isLogical && (!ok || chain.Op != n.Op) {
					add(operand, neutral)
				}
			}
		}
		return true
	})
	return mutants
}

// nameOf returns the name of a called function or method, or "" if the call names none.
func nameOf(function ast.Expr) string {
	switch f := function.(type) {
	case *ast.Ident:
		return f.Name
	case *ast.SelectorExpr:
		return f.Sel.Name
	}
	return ""
}

// wrap returns a source in which mutateCondition switches each mutant on or off. first is the index of the first mutant.
func wrap(source string, mutants []mutant, first int) string {
	type insertion struct {
		at, length int // of the expression or statement
		text       string
	}
	var insertions []insertion
	for i, m := range mutants {
		before, after := m.change.wrapping(first + i)
		insertions = append(insertions, insertion{m.start, m.end - m.start, before}, insertion{m.end, 0, after})
	}
	slices.SortStableFunc(insertions, func(a, b insertion) int { return cmp.Or(a.at-b.at, b.length-a.length) })
	var b strings.Builder
	done := 0
	for _, i := range insertions {
		b.WriteString(source[done:i.at] + i.text)
		done = i.at
	}
	return b.String() + source[done:]
}

// wrapping returns the code that goes before and after the text of the mutant with an index.
func (c change) wrapping(index int) (before, after string) {
	unlessDropped := fmt.Sprintf("if mutateCondition(%d, false, false, true) { ", index)
	switch c {
	case dropCall: // it may stand in the header of an if or a for, where another if may not
		return "func() { " + unlessDropped, " } }()"
	case dropStatement:
		return unlessDropped, " }"
	default:
		return fmt.Sprintf("mutateCondition(%d, %t, %t, ", index, c != alwaysFalse, c == alwaysTrue), ")"
	}
}
