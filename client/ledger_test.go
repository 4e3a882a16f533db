package client

import (
	"context"
	"encoding/json"
	"math"
	"math/big"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/apipb"
)

type inputItem struct {
	SKU      string
	Customer string `json:"-"`
	price    int
}

type inputOrder struct {
	inputItem
	Items []inputItem `json:",omitempty"`
	Gift  *inputItem
	At    time.Time
	Total *big.Int
	Raw   json.RawMessage
	ID    int64
	Extra map[string]any
	Proto *apipb.Method
}

func TestTheLedgerRefusesAnInputThatJSONChanges(t *testing.T) {
	extra := func(v any) inputOrder { return inputOrder{Extra: map[string]any{"a": v}} }
	used := &apipb.Method{Name: "k"}
	_ = used.String() // this fills the message's unexported fields
	for _, tc := range []struct {
		in   inputOrder
		want string // a part of the error
	}{
		{inputOrder{}, ""},
		{inputOrder{SKU: "é", Items: []inputItem{}, Gift: &inputItem{}, ID: math.MaxInt64}, ""},
		{inputOrder{At: time.Now(), Total: big.NewInt(7), Raw: json.RawMessage(`{ "a": 1 }`), Proto: used}, ""},
		{extra([]any{4200, 1.5, "x", nil, []int(nil), time.Now(), inputItem{SKU: "a"}, &inputItem{}, json.Number("1.50")}), ""},
		{inputOrder{Customer: "ann", price: 1}, "input.inputItem.price,"},
		{inputOrder{Items: []inputItem{{}, {price: 1}}}, "input.Items[1].price,"},
		{inputOrder{Extra: map[string]any{"\xff": 1}}, `input.Extra["\xff"],`},
		{inputOrder{SKU: "M\xfcller"}, "input.inputItem.SKU,"},
		{extra("M\xfcller"), `input.Extra["a"],`},
		{extra("M\ufffdller"), ""},
		{extra(inputItem{price: 1}), `input.Extra["a"].price,`},
		{extra([]any{int64(1<<53 + 1), uint64(math.MaxUint64), json.Number("-99999999999999999999")}), ""},
		{extra(json.Number("9007199254740992")), ""},
		{extra(json.Number("")), `input.Extra["a"],`},
		{extra(math.NaN()), "cannot be stored as JSON"},
	} {
		encoded, err := encodeInput(tc.in)
		if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%+v: got %v, want %q", tc.in, err, tc.want)
		}
		if want, _ := json.Marshal(tc.in); err == nil && encoded != (storedInput{json: string(want)}) {
			t.Errorf("the input is stored as %s, want %s", encoded, want)
		}
	}
}

func TestTheLedgerWarnsOfAnOmittedField(t *testing.T) {
	if stored, err := encodeInput(inputItem{Customer: "ann"}); err != nil || !strings.Contains(stored.warning, "input.Customer ") {
		t.Errorf("got %+v and %v, want a warning", stored, err)
	}
}

func TestChargeAndBookGetEveryDigit(t *testing.T) {
	const id = int64(1234567890123456789)
	var charged, booked any
	kind := kindOf("charge", TxWork[int, map[string]any, int]{
		Charge: func(_ context.Context, _ string, in map[string]any) (int, error) { charged = in["id"]; return 0, nil },
		Book: func(_ context.Context, _ int, in map[string]any, _ int) (*Response, error) {
			booked = in["id"]
			return nil, nil
		},
	})
	stored, err := encodeInput(map[string]any{"id": json.Number("1234567890123456789")})
	if err != nil || stored.warning != "" {
		t.Fatalf("got %+v and %v", stored, err)
	}
	book, err := kind.charge(t.Context(), ledgerStep{input: stored.json})
	if _, bookErr := book(0); err != nil || bookErr != nil || charged != id || booked != id {
		t.Errorf("Charge got %v (%v), and Book %v (%v)", charged, err, booked, bookErr)
	}
}

type inputMoney struct{ cents int }

func (m *inputMoney) MarshalJSON() ([]byte, error) { return json.Marshal(map[string]int{"c": m.cents}) }

func (m *inputMoney) UnmarshalJSON(encoded []byte) error {
	var fields map[string]int
	err := json.Unmarshal(encoded, &fields)
	m.cents = fields["c"]
	return err
}

func wantsInput[In any](t *testing.T, in In, want string) {
	t.Helper()
	if encoded, err := encodeInput(in); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
		t.Errorf("%T: got %s and %v, want %q", in, encoded, err, want)
	}
}

func TestTheLedgerTrustsOnlyAnEncoderThatIsCalledForTheWholeValue(t *testing.T) {
	type priced struct{ M inputMoney }
	money, now := inputMoney{4200}, time.Now()
	wantsInput(t, money, "input.cents,")
	wantsInput(t, priced{money}, "input.M.cents,")
	wantsInput(t, map[string]inputMoney{"a": money}, `input["a"].cents,`)
	wantsInput[any](t, priced{money}, "input.M.cents,")
	wantsInput(t, &priced{money}, "")
	wantsInput(t, []inputMoney{money}, "")
	wantsInput[any](t, &money, "")

	type dated struct {
		time.Time
		Amount  int
		Expires time.Time
	}
	wantsInput(t, dated{Time: now, Amount: 4200}, "input.Amount,")
	wantsInput(t, dated{Time: now, Expires: now}, "input.Expires,")
	wantsInput[any](t, &dated{Time: now, Amount: 4200}, "input.Amount,")
	wantsInput(t, struct{ time.Time }{now}, "")
	wantsInput(t, time.Time{}.In(time.FixedZone("", 0)), "")
	wantsInput(t, new(big.Int).Sub(big.NewInt(1), big.NewInt(1)), "")
}
