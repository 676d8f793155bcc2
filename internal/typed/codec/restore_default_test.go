package codec

import (
	"cmp"
	"fmt"
	"testing"
)

type (
	lenientTender struct{ In *currency } // an unknown code is the euro
	sealedTender  struct{ In *currency } // writes other bytes each time
)

func (t lenientTender) MarshalText() ([]byte, error) { return []byte(t.In.Code), nil }

func (t *lenientTender) UnmarshalText(b []byte) error {
	t.In = cmp.Or(currencies[string(b)], euro)
	return nil
}

func (t sealedTender) MarshalText() ([]byte, error) {
	marshaled++
	return fmt.Appendf(nil, "%08d%s", marshaled, t.In.Code), nil
}

func (t *sealedTender) UnmarshalText(b []byte) error { t.In = currencies[string(b[8:])]; return nil }

func TestVariableThatTheReceiverLacksIsNotReadAsDefault(t *testing.T) {
	keepsPointers(t, lenientTender{yen}, lenientTender{euro})
	keepsPointers(t, sealedTender{yen})

	data, _ := encode(t, lenientTender{yen})
	delete(currencies, "JPY")
	defer func() { currencies["JPY"] = yen }()
	var got lenientTender
	if err := decodeAt(t, data, &got); err == nil {
		t.Errorf("the yen is read as %v", got.In)
	}
}
