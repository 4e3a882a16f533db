package identity

import "testing"

func TestWhatAKeyTellsAboutItsOrigin(t *testing.T) {
	for want, keys := range map[string][]string{
		"plain": {
			"order-1", "5f0c1e9a77b04c3d9a5", "subscribe-pro-2026-12-28", "INV-2027-01-06-000001", "monthly_subscription_renewal_january",
			"00000000000000000042", "invoice-20270106000000000000", "Monthly-Plan-For-Big-Org-Renewal",
			"subscribe-v2-2027-01-08", "user123-newsletter-signup", "createOrder-INV0042-2027-Q1",
			"2027-01-08T12:00:00.000Z", "report-2027-01-06T00:00:00+01:00", "signup_20270108T120000Z",
		},
		"random": {
			"8e03978e-40d5-43e8-bc93-6894a57f9324", "signup:8E03978E-40D5-43E8-BC93-6894A57F9324", "12345678-1234-4234-8234-123456789012",
			"01ARZ3NDEKTSV4RRFFQ69G5FAV", "9f86d081884c7d659a2feaa0c55ad015", "V1StGXR8_Z5jdHi6B-myT", "q3Zr+8Lk/w0TbXy7Hn2VfA==",
		},
		"neither": {"report-b2b-2027-01-06", "order-fad1739204857361", "newsletter-kqzxwmbtrha", "1799414154000-akemozuti"},
	} {
		for _, text := range keys {
			if key := (Key{text, text}); key.IsPlain() != (want == "plain") || key.IsRandom() != (want == "random") {
				t.Errorf("%s is not taken as %s", text, want)
			}
		}
	}
}
