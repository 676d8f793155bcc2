package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

const usage = `usage:
  peercache status [-json] URL
  peercache key [-json] URL CACHE KEY
  peercache verify [-json] URL CACHE KEY
  peercache remove [-json] [-dial] URL CACHE KEY...
  peercache remove [-json] [-dial] -prefix URL CACHE PREFIX
  peercache clear [-json] [-dial] URL CACHE
  peercache version [-json]

KEY and PREFIX match literally: * is no wildcard.
URL is the page of package status, such as ` + exampleURL + `
With -dial, it is the URL of a member, or several with commas, such as http://10.0.0.5:7947,
and the environment has the cluster's ` + envSecret + ` and ` + envCluster + ".\n"

// operands has the operands of each command. One that ends in dots may be repeated.
var operands = map[string]string{
	"status":         "URL",
	"key":            "URL CACHE KEY",
	"verify":         "URL CACHE KEY",
	"remove":         "URL CACHE KEY...",
	"remove -prefix": "URL CACHE PREFIX",
	"clear":          "URL CACHE",
	"version":        "",
}

// A command is a valid command line.
type command struct {
	name     string // a key of operands, or "help"
	json     bool
	dial     bool // act as a client of the cluster, and not through a page
	operands []string
}

// parse reads a command line. Flags stand before or after the name of the command, and before the URL.
// Package flag would take a later one for a key, and remove that.
func parse(args []string) (command, error) {
	var c command
	prefix, literal := false, false
	for !literal && len(args) > 0 && (c.name == "" || strings.HasPrefix(args[0], "-")) {
		switch arg := args[0]; {
		case arg == "--":
			literal = true
		case isFlag(arg, "json"):
			c.json = true
		case isFlag(arg, "dial"):
			c.dial = true
		case isFlag(arg, "prefix"):
			prefix = true
		case isFlag(arg, "h", "help"), arg == "help":
			return command{name: "help"}, nil
		case c.name == "" && isFlag(arg, "version"):
			c.name = "version"
		case strings.HasPrefix(arg, "-"):
			return c, fmt.Errorf("there is no flag %s", arg)
		default:
			c.name = arg
		}
		args = args[1:]
	}
	if _, ok := operands[c.name]; !ok {
		return c, unknown(c.name)
	}
	if prefix && c.name != "remove" {
		return c, fmt.Errorf("-prefix is a flag of remove, not of %s", c.name)
	}
	if c.dial && c.name != "remove" && c.name != "clear" {
		return c, fmt.Errorf("-dial is a flag of remove and clear, not of %s", c.name)
	}
	if prefix {
		c.name += " -prefix"
	}
	if i := slices.IndexFunc(args, func(arg string) bool { return isFlag(arg, "json", "dial", "prefix", "help") }); i >= 0 && !literal {
		return c, fmt.Errorf("the flag %s must stand before the URL; if it is a key, put -- before the URL", args[i])
	}
	c.operands = args
	return c, c.checkOperands()
}

func isFlag(arg string, names ...string) bool {
	name, ok := strings.CutPrefix(arg, "-")
	return ok && slices.Contains(names, strings.TrimPrefix(name, "-"))
}

func unknown(name string) error {
	switch {
	case name == "":
		return errors.New("the command is missing")
	case strings.Contains(name, "/"): // not repeated: it may have a password
		return errors.New("the command must stand before the URL")
	default:
		return fmt.Errorf("there is no command %q", name)
	}
}

func (c command) checkOperands() error {
	want := strings.Fields(operands[c.name])
	switch n := len(c.operands); {
	case n < len(want):
		return fmt.Errorf("%s needs %s: %s is missing", c.name, operands[c.name], strings.TrimSuffix(want[n], "..."))
	case n > len(want) && !strings.HasSuffix(operands[c.name], "..."):
		return fmt.Errorf("%s has too many arguments: %d, want %d", c.name, n, len(want))
	default:
		return nil
	}
}
