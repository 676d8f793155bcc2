package codec

import (
	"encoding/json"
	"errors"
	"regexp"
	"testing"
	"time"
)

// A policy computes fields of its parts, which have no unmarshalers.
type policy struct {
	Since  time.Time
	Banned bool   `json:"-"`
	Secret string `peercache:"-"`
	Steps  map[string]policyStep
	Shared *diamond
	Count  *int `json:"-"`
}

type policyStep struct {
	Pattern  string
	compiled *regexp.Regexp `json:"-"`
}

func (p *policy) UnmarshalJSON(data []byte) error {
	type plain policy
	err := json.Unmarshal(data, (*plain)(p))
	for name, s := range p.Steps {
		p.Steps[name] = policyStep{s.Pattern, regexp.MustCompile(s.Pattern)}
	}
	p.Count, p.Secret = new(len(p.Steps)), "derived"
	return err
}

// An imported reads the format of some API, and not its own.
type imported struct {
	Rule rule
	Raw  *string `json:"-"`
}

func (*imported) UnmarshalJSON([]byte) error { return errors.New("another format") }

// A wrapper drops no field of its own.
type wrapper struct{ Rule rule }

func (*wrapper) UnmarshalJSON([]byte) error { return errors.New("called") }

func TestLoneUnmarshalerRestoresDroppedFields(t *testing.T) {
	survives(t, rule{}, ruleOf("a+"))
	survives(t, map[string][]*rule{"a": {new(ruleOf("b")), nil}})
	survives(t, wrapper{ruleOf("a")})
	survives(t, struct{ rule }{ruleOf("a")})
	at := time.Date(2026, 1, 2, 3, 4, 5, 6, time.Local)
	want := policy{Since: at, Banned: true, Steps: map[string]policyStep{"a": {"b", regexp.MustCompile("b")}}, Count: new(1)}
	loaded := want
	loaded.Secret = "secret"
	arrivesAs(t, loaded, want)
	loses(t, &loaded)
	if got := codecOf[policy](t).LeftOut(); got != nil {
		t.Errorf("left out %q, want nothing", got)
	}
}

func TestFieldThatIsNotRestoredIsALoss(t *testing.T) {
	v := []imported{{ruleOf("a"), new("raw")}}
	arrivesAs(t, v, []imported{{Rule: rule{Pattern: "a"}}})
	loses(t, &v, "underived slice.Raw codec.imported", "underived slice.Rule.compiled codec.imported")
	loses(t, &imported{})

	panics := policy{Steps: map[string]policyStep{"a": {Pattern: "("}}, Count: new(1)}
	loses(t, &panics, "underived policy.Count codec.policy")
}

// An extensible collects the keys that it does not know, which its own JSON lacks.
type extensible struct {
	ID    string
	Extra map[string]any `json:"-"`
}

func (e *extensible) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, &e.Extra)
	e.ID, _ = e.Extra["ID"].(string)
	delete(e.Extra, "ID")
	return err
}

func TestFieldThatIsRestoredWronglyIsALoss(t *testing.T) {
	loses(t, &extensible{"a", map[string]any{"x": 1.0}}, "underived extensible.Extra codec.extensible")
	loses(t, &extensible{"a", map[string]any{}})
}

func TestSharedPartsAreNotSpelledOutWithoutBound(t *testing.T) {
	v := policy{Count: new(0)}
	for levels := 1; levels <= 200; levels++ {
		v.Shared = &diamond{v.Shared, v.Shared}
		switch levels {
		case 5:
			loses(t, &v)
		case 25, 200:
			loses(t, &v, "underived policy.Count codec.policy")
		}
	}
}
