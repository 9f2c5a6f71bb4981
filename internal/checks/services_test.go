package checks

import "testing"

func TestCheckBelongsToItsInstanceInAnyCase(t *testing.T) {
	tests := []struct{ instanceID, idInCheck string }{
		{instanceID: "DB-Main", idInCheck: "DB-Main"},
		{instanceID: "db-main", idInCheck: "DB-Main"},
		{instanceID: "DB-Main", idInCheck: "db-main"},
	}
	for _, test := range tests {
		instances := []Instance{{ID: test.instanceID, Service: "db"}}
		critical := []Check{{ServiceID: test.idInCheck, ServiceName: "db", Status: "critical"}}

		db := NewServices(instances, critical).Named("db")

		if !db.HasCheck || db.Count() != (Count{}) {
			t.Errorf("%+v: got %+v, want a service with a check and no working instance", test, db)
		}
	}
}
