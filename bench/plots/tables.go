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
	text, _, _ := strings.Cut(t.cell(title, row, column), " ")
	v, err := strconv.ParseFloat(text, 64)
	if err != nil {
		t.err = errors.Join(t.err, fmt.Errorf("no number in table %q, row %q, column %q", title, row, column))
	}
	return v
}

func (t *tables) cell(title, row, column string) string {
	i := slices.IndexFunc(t.all, func(x table) bool { return len(x.rows) > 0 && strings.Contains(x.title, title) })
	if i < 0 {
		return ""
	}
	k := slices.Index(t.all[i].rows[0], column)
	for _, cells := range t.all[i].rows {
		if cells[0] == row && k >= 0 && k < len(cells) {
			return cells[k]
		}
	}
	return ""
}
