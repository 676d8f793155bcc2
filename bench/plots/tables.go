package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// tables are the Markdown tables of a text.
type tables struct {
	all []table
	err error // of all numbers that were not found
}

type table struct {
	title string     // the last line of text above it
	rows  [][]string // the first has the names of the columns
}

func parse(text string) *tables {
	t := &tables{all: []table{{}}}
	for line := range strings.Lines(text) {
		switch line = strings.TrimSpace(line); {
		case strings.HasPrefix(line, "|"):
			cells := strings.Split(strings.Trim(line, "|"), "|")
			for i := range cells {
				cells[i] = strings.TrimSpace(cells[i])
			}
			last := &t.all[len(t.all)-1]
			last.rows = append(last.rows, cells)
		case line != "":
			t.all = append(t.all, table{title: line})
		}
	}
	return t
}

// number returns the number with which a cell begins, in the first table whose title contains title.
// If there is none, it adds to t.err.
func (t *tables) number(title, row, column string) float64 {
	if i := t.index(title); i >= 0 {
		return t.numberIn(t.all[i], row, column)
	}
	return t.numberIn(table{title: title}, row, column)
}

// numberIn is like number for a given table.
func (t *tables) numberIn(x table, row, column string) float64 {
	text, _, _ := strings.Cut(x.cell(row, column), " ")
	v, err := strconv.ParseFloat(text, 64)
	if err != nil {
		t.err = errors.Join(t.err, fmt.Errorf("no number in table %q, row %q, column %q", x.title, row, column))
	}
	return v
}

func (t *tables) has(title string) bool { return t.index(title) >= 0 }

func (t *tables) index(title string) int {
	return slices.IndexFunc(t.all, func(x table) bool { return len(x.rows) > 0 && strings.Contains(x.title, title) })
}

func (x table) cell(row, column string) string {
	for _, cells := range x.rows {
		if k := slices.Index(x.rows[0], column); cells[0] == row && k >= 0 && k < len(cells) {
			return cells[k]
		}
	}
	return ""
}
