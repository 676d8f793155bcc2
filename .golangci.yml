# The checks of golangci-lint, each with its reason. The Makefile pins the version,
# and `make lint` runs it.
version: "2"

linters:
  default: none
  enable:
    # Mistakes in the program.
    - errcheck    # a dropped error is a lost write or a leaked connection
    - errorlint   # errors are wrapped at package boundaries, where == and type assertions miss them
    - govet       # mistakes that the Go team knows; waitgroup and copylocks matter most here
    - staticcheck # finds the most bugs with the fewest false alarms
    - unused      # dead code misleads the reader
    - ineffassign # an assignment that is never read is usually to the wrong variable
    - bodyclose   # an unclosed body costs a connection to a peer
    - noctx       # a request or a dial without a context outlives its caller
    - nilerr      # nil returned where err is not nil turns a failure into a success
    # Code that raises questions.
    - unparam    # a parameter that is always the same suggests a choice that does not exist
    - errname    # ErrX for values, XError for types: callers find them by name
    - revive     # exported names have comments, receivers have one name, names do not stutter
    - godot      # comments are sentences
    - misspell   # a misspelled name is not found by a search; British and American spelling are both allowed
    - modernize  # one idiom for one purpose, that of the Go version in go.mod
    - perfsprint # Sprintf is slower than a concatenation, and every request would pay for it
    - usetesting # t.Context and t.TempDir end with the test, context.Background and os.TempDir do not
    # Rules of this project.
    - forbidigo  # a library does not print, and logs only to the logger of its user
    - nolintlint # an exception names its linter and its reason

  settings:
    errcheck:
      exclude-functions: # output for people: if the terminal does not accept it, the error cannot be shown either
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        - (io.ReadCloser).Close # nothing is written to these, so that no data can be lost
        - (net.Listener).Close
        - (*database/sql.Rows).Close
        - (*database/sql.DB).Close
    forbidigo:
      analyze-types: true # so that a local variable named log is not the package
      forbid:
        - pattern: ^fmt\.Print(|f|ln)$
          msg: a library does not write to the standard output of its user
        - pattern: ^log\.
          pkg: ^log$
          msg: log to NodeOptions.Logger
        - pattern: ^panic$
          msg: what a peer sends must not end the process
    govet:
      enable-all: true
      disable:
        - fieldalignment # fields are in the order that reads best; the size of frequent types is measured instead
        - shadow         # an inner err is common Go style
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      enable-default-rules: true
      rules:
        - name: empty-block # a search may be a loop without a body; staticcheck finds empty branches
          disabled: true
    staticcheck:
      checks:
        - all
        - -QF1001 # which form of De Morgan's law reads better depends on the names in it
        - -ST1000 # revive checks package comments; both would report the same
        - -ST1003 # revive checks names
        - -ST1020 # revive checks the comments of exported functions, types and variables
        - -ST1021
        - -ST1022
    usetesting:
      context-background: true
      context-todo: true
      os-temp-dir: true

  exclusions:
    generated: strict # excludes files with the header that the Go project defines for generated code
    # An exclusion that matches nothing now could hide a later finding. If you lint only some
    # packages (make PKG=...), ignore the warnings about exclusions that are meant for the others.
    warn-unused: true
    rules:
      - linters: [forbidigo] # elsewhere a panic reports misuse at construction, or is the purpose of a test
        text: what a peer sends
        path-except: ^internal/(admission|engine|statusreport|handoff|lifecycle|node|peers|ring|invalidation|membership|store|transport|wire)/
      - linters: [forbidigo] # programs print for their users, and so do tests that run as a process of their own
        text: standard output
        path: ^examples/|_test\.go$
      - linters: [forbidigo] # memberlist accepts only a *log.Logger; this one writes to the node's logger. Examples are programs.
        text: NodeOptions.Logger
        path: ^internal/membership/profile\.go$|^examples/
      - linters: [errcheck] # tests close things to release them; no data can be lost
        text: Close`
        path: _test\.go$|^internal/clustertest/
      - linters: [errorlint] # a test may check that an error is returned as it is, not wrapped
        path: _test\.go$
      - linters: [govet] # some loaders of users panic(nil), so tests do, too
        text: 'nilness: panic with nil value'
        path: _test\.go$
      - linters: [perfsprint] # in tests, readable code matters more than speed
        path: _test\.go$|^internal/clustertest/
      - linters: [staticcheck] # the codec Proto also accepts messages of the first generation of generated code
        text: 'SA1019: .?github.com/golang/protobuf'
        path: ^codec\.go$

formatters:
  enable:
    - gofumpt # stricter than gofmt: leaves no choice of style
    - gci     # imports in three blocks: standard library, others, this module
  settings:
    gci:
      sections:
        - standard
        - default
        - localmodule
    gofumpt:
      module-path: github.com/peercache/peercache

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
  uniq-by-line: false # show all findings, also several in one line
