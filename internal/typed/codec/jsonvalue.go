package codec

import (
	"encoding/json"
	"io"
	"strconv"
	"strings"
)

// unmarshalAny is json.Unmarshal into an interface, except that a number whose digits a float64 would change becomes a
// json.Number.
func unmarshalAny(text string) (v any, _ error) {
	d := json.NewDecoder(strings.NewReader(text))
	d.UseNumber()
	if err := d.Decode(&v); err != nil {
		return nil, err
	}
	if _, err := d.Token(); err != io.EOF {
		return nil, errMalformed
	}
	return withFloats(v), nil
}

// withFloats replaces the numbers in a result of encoding/json by floats, where these keep the digits.
func withFloats(v any) any {
	switch v := v.(type) {
	case map[string]any:
		for key, elem := range v {
			v[key] = withFloats(elem)
		}
	case []any:
		for i, elem := range v {
			v[i] = withFloats(elem)
		}
	case json.Number:
		if f, err := v.Float64(); err == nil && keepsDigits(f, string(v)) {
			return f
		}
	}
	return v
}

// keepsDigits reports whether the float that is nearest to a number can stand for it.
func keepsDigits(f float64, number string) bool {
	if !strings.ContainsAny(number, ".eE") {
		return -1<<53 < f && f < 1<<53 // beyond, two IDs may have one float
	}
	return digitsOf(number) == digitsOf(strconv.FormatFloat(f, 'e', -1, 64))
}

// digitsOf returns the significant digits of a number.
func digitsOf(number string) string {
	mantissa, _, _ := strings.Cut(strings.ToLower(number), "e")
	return strings.Trim(strings.Replace(mantissa, ".", "", 1), "-0")
}
