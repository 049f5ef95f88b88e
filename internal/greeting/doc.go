// Package greeting finds and caches what a server tells a client at login, and the settings that a session begins with.
//
// Clients send settings at login, such as an application_name per process or a tenant's
// search_path. If server connections were opened with these startup settings, each client would
// need its own connections. So connections are opened without them, and the proxy applies them with
// SET, like settings made later. RESET on such a connection does not restore the client's startup
// value; see package clientsettings.
//
// Some parameters cannot be applied by SET, or would have a different effect: those that are fixed
// once connected, switches other than -c and --, a role, and a partial DateStyle if the role or the
// database has one. A client that sends them uses connections opened with them, and shares these
// only with clients that send the same parameters.
//
// A server validates the startup settings in a transaction that is rolled back, and the result is
// cached per account. ParameterStatus messages that arrive while startup values are being restored
// are deferred to the end of the batch, so that the client receives only its own values.
package greeting
