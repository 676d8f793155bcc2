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

// A change is what a mutant does to a boolean expression. The expression is still evaluated, so its side effects stay.
type change string

const (
	negate      change = "negate"
	alwaysTrue  change = "true for"
	alwaysFalse change = "false for"
)

// A mutant is one change of one expression.
type mutant struct {
	key        string // names it in the journal; it stays the same while its function keeps the expression
	file       string
	line       int
	start, end int // offsets in the file
	change     change
	text       string // of the expression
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
func findMutants(positions *token.FileSet, tree *ast.File, source string) (mutants []mutant) {
	var function string
	seen := make(map[string]int)
	add := func(e ast.Expr, changes ...change) {
		start, end := positions.Position(e.Pos()), positions.Position(e.End())
		text := strings.Join(strings.Fields(source[start.Offset:end.Offset]), " ")
		for _, c := range changes {
			key := fmt.Sprintf("%s %s: %s %s", filepath.ToSlash(start.Filename), function, c, text)
			seen[key]++
			mutants = append(mutants, mutant{fmt.Sprint(key, " #", seen[key]), start.Filename, start.Line, start.Offset, end.Offset, c, text})
		}
	}
	ast.Inspect(tree, func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.GenDecl:
			return n.Tok != token.CONST
		case *ast.FuncDecl:
			function = n.Name.Name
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

// wrap returns a source in which the expression of each mutant passes through mutateCondition. first is the index of the first.
func wrap(source string, mutants []mutant, first int) string {
	type insertion struct {
		at, length int // of the expression
		text       string
	}
	var insertions []insertion
	for i, m := range mutants {
		call := fmt.Sprintf("mutateCondition(%d, %t, %t, ", first+i, m.change != alwaysFalse, m.change == alwaysTrue)
		insertions = append(insertions, insertion{m.start, m.end - m.start, call}, insertion{m.end, 0, ")"})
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
