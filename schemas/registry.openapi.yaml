openapi: 3.1.0
info:
  title: Registry of twins, hosted by a relay
  version: "1"
  description: >
    Who is twin N: which key signs for it, which relays reach it, which key encrypts for it. The relay allocates ids.
    Each record is signed by the twin itself, so that the host can neither change it nor serve it under another id; a
    client checks the signature and the id, and refuses a version below one that it has seen. What is signed, byte by
    byte: rmb_peer/protocol/twin_record.py. What a host can and cannot do: rmb_peer/registry/DESIGN.md.

    To register: look the account up; if it is absent, claim an id; sign a record with version 1, otherwise one above
    the current version; put it; after 409 begin again.

    A relay that is closed to strangers answers them 401. Members send the header `RMB-Ticket` if they have a ticket,
    and to read also `Authorization: RMB-Account ACCOUNT REGISTRY SECONDS SIGNATURE`: account and signature in hex, the
    name of the registry, and the Unix time, five minutes off at most. The signature is that of a claim whose audience
    is `read REGISTRY SECONDS`.

    Every error has a JSON body whose `error` says what to do. A path or method that is not listed here is answered
    with 404 or 405 in the same form.
servers:
  - url: /registry/v1
    description: on the relay; `registry` of GET /.well-known/rmb says where

paths:
  /twins:
    post:
      summary: Claim a twin id for an account
      description: >
        Gives the same id each time. The id is not visible to others before its first record, and is forgotten when
        none arrives within a day. Claims are limited per address, or in a named network per invitation.
        Where a ticket is required and the request has
        none, the id is provisional: its record stays invisible until the twin presents a valid ticket, here or when it
        connects. Until then responses with that record have `provisional` with the value true beside its fields.
      requestBody: {$ref: "#/components/requestBodies/Claim"}
      responses:
        "200": {$ref: "#/components/responses/Claimed"}
        "201": {$ref: "#/components/responses/Claimed"}
        "400": {$ref: "#/components/responses/Malformed"}
        "403": {$ref: "#/components/responses/Refused"}
        "408": {$ref: "#/components/responses/TooSlow"}
        "409": {$ref: "#/components/responses/Refused"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "401": {$ref: "#/components/responses/Stranger"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}
    get:
      summary: List twins by id, or fetch chosen ones
      parameters:
        - &fresh
          name: fresh
          in: query
          description: where several relays keep the registry, 1 waits for all that any of them has confirmed before
          schema: {type: integer, minimum: 0, maximum: 1, default: 0}
        - &copy
          name: copy
          in: query
          description: >
            1 adds two fields to a page, for a relay that keeps a copy: `names`, the signed names of the page's twins,
            and `public`, whether anyone may read. A relay with a copy has `registry_copy` in its
            `/.well-known/rmb`, serves this API with a feed of its own, and passes writes on.
          schema: {type: integer, minimum: 0, maximum: 1, default: 0}
        - name: ids
          in: query
          description: at most 100 ids, separated by commas; twins that do not exist are left out of the answer
          schema: {type: string, pattern: "^[0-9]+(,[0-9]+){0,99}$"}
        - name: after
          in: query
          description: list ids greater than this; not together with `ids`
          schema: {type: integer, minimum: 0, maximum: 4294967295, default: 0}
        - name: limit
          in: query
          schema: {type: integer, minimum: 1, maximum: 1000, default: 100}
      responses:
        "200":
          description: The records, by id, or in the order of `ids`.
          content:
            application/json:
              schema:
                type: object
                required: [twins]
                properties:
                  twins: {$ref: "#/components/schemas/Records"}
                  next:
                    type: [integer, "null"]
                    description: "`after` of the next page; null at the end; absent with `ids`"
        "400": {$ref: "#/components/responses/Malformed"}
        "401": {$ref: "#/components/responses/Stranger"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /twins/{id}:
    parameters:
      - name: id
        in: path
        required: true
        schema: {type: integer, minimum: 1, maximum: 4294967295}
    get:
      summary: The record of a twin
      parameters:
        - *fresh
      responses:
        "200": {$ref: "#/components/responses/Record"}
        "400": {$ref: "#/components/responses/Malformed"}
        "404": {$ref: "#/components/responses/Absent"}
        "401": {$ref: "#/components/responses/Stranger"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}
    put:
      summary: Keep a record that its twin has signed
      description: >
        The id must have been claimed by the record's account, and the version must be greater than before. An account
        that has no id here may return to its former one with a version above 1, if nobody else has it: so a registry that
        lost its data gets its twins back. The response is 401 if the operator has reserved that id (`--admit`, `--id-recovery`).
        A new account takes the id over if `roots` leads to it from the one before.
        Beside the record's fields, the body may have `follows`, the version on which the record builds. The response is
        then 409 if a later version is stored. Relays up to 0.11.0 ignore that field.
      parameters:
        - name: returned
          in: query
          description: >
            The registry has accepted this record before. A network's relay that cannot reach its primary then stores it,
            unless the site is excluded.
          schema: {type: integer, enum: [1]}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: registry_record.schema.json}
      responses:
        "200": {$ref: "#/components/responses/Record"}
        "201": {$ref: "#/components/responses/Record"}
        "400": {$ref: "#/components/responses/Malformed"}
        "403": {$ref: "#/components/responses/Refused"}
        "408": {$ref: "#/components/responses/TooSlow"}
        "409":
          description: A record of this or a later version is here.
          content:
            application/json:
              schema:
                allOf:
                  - $ref: "#/components/schemas/Error"
                  - type: object
                    required: [version]
                    properties:
                      version: {type: integer, minimum: 1, description: the version that is here}
        "413": {$ref: "#/components/responses/TooLarge"}
        "401": {$ref: "#/components/responses/Stranger"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /twins/{id}/prekey:
    parameters:
      - name: id
        in: path
        required: true
        schema: {type: integer, minimum: 1, maximum: 4294967295}
    put:
      summary: Show a signed prekey in the record, unless that shows one which is no older
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [prekey]
              properties:
                prekey: {type: string, maxLength: 512, description: a Prekey of sealed.proto in hex}
      responses:
        "200": {$ref: "#/components/responses/Record"}
        "400": {$ref: "#/components/responses/Malformed"}
        "401": {$ref: "#/components/responses/Stranger"}
        "403": {$ref: "#/components/responses/Refused"}
        "408": {$ref: "#/components/responses/TooSlow"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /twins/{id}/name:
    parameters:
      - name: id
        in: path
        required: true
        schema: {type: integer, minimum: 1, maximum: 4294967295}
    get:
      summary: The site name of a twin
      parameters:
        - *fresh
      responses:
        "200": {$ref: "#/components/responses/Named"}
        "404": {$ref: "#/components/responses/Absent"}
        "400": {$ref: "#/components/responses/Malformed"}
        "401": {$ref: "#/components/responses/Stranger"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}
    put:
      summary: Give a twin a site name, and free its previous one
      description: >
        Signed by the twin's account or a valid working key. The version must exceed that of the twin's stored name,
        unless the key that signed it may no longer sign. A shared registry stores no names, and answers 403.
      requestBody:
        required: true
        content: &name
          application/json:
            schema: {$ref: "#/components/schemas/SignedName"}
      responses:
        "200": {description: The name is stored., content: *name}
        "403": {$ref: "#/components/responses/Refused"}
        "408": {$ref: "#/components/responses/TooSlow"}
        "409":
          description: Another twin has the name, or this twin has signed a later one.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Error"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "400": {$ref: "#/components/responses/Malformed"}
        "401": {$ref: "#/components/responses/Stranger"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /names/{name}:
    parameters:
      - name: name
        in: path
        required: true
        schema: {$ref: "#/components/schemas/SiteName"}
    get:
      summary: The twin with this site name
      parameters:
        - *fresh
      responses:
        "200": {$ref: "#/components/responses/Named"}
        "404": {$ref: "#/components/responses/Absent"}
        "400": {$ref: "#/components/responses/Malformed"}
        "401": {$ref: "#/components/responses/Stranger"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /accounts/{account}:
    parameters:
      - name: account
        in: path
        required: true
        description: 64 hex digits, with or without 0x, or SS58 text
        schema: {type: string}
    get:
      summary: The record of the twin with this account or working key
      description: For a key that counts no longer the record has `former` with the value true beside its fields.
      parameters:
        - *fresh
      responses:
        "200": {$ref: "#/components/responses/Record"}
        "400": {$ref: "#/components/responses/Malformed"}
        "404": {$ref: "#/components/responses/Absent"}
        "401": {$ref: "#/components/responses/Stranger"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /changes:
    get:
      summary: What changed after a number
      description: >
        Each twin appears once, at its latest change, so that the feed never grows beyond the number of twins. Ask
        without `after` for the number of now, then again and again with the last `next`. When `feed` changes, the store
        began anew and numbers mean something else: go on from 0.
      parameters:
        - *fresh
        - name: after
          in: query
          schema: {type: integer, minimum: 0, maximum: 9007199254740991}
        - name: limit
          in: query
          schema: {type: integer, minimum: 1, maximum: 1000, default: 100}
        - name: wait
          in: query
          description: >
            Seconds for which an answer without changes may be held back until there is one. Hosts that do not know this
            answer at once.
          schema: {type: integer, minimum: 0, maximum: 50, default: 0}
        - name: background
          in: query
          description: 1 if the client waits only to save traffic. A host with many waiting requests then answers at once.
          schema: {type: integer, minimum: 0, maximum: 1, default: 0}
        - *copy
        - name: routine
          in: query
          description: >
            0 lets the host leave out a change that cannot outdate a cached record: a twin's first version, or a prekey
            that only replaces another. Send it only if the previous page was not full.
          schema: {type: integer, minimum: 0, maximum: 1, default: 1}
        - name: excluded
          in: query
          description: >
            1 adds up to 1000 twins that were deleted, suspended or let in again (`active`). A client that starts at the
            end of the feed, or sees a new `feed`, reads `/excluded` first.
          schema: {type: integer, minimum: 0, maximum: 1, default: 0}
        - name: directory
          in: query
          description: In a named network, adds the entries of these channels. Other hosts ignore it.
          schema: {$ref: "#/components/schemas/Channels"}
        - name: site
          in: query
          description: With `directory`, also adds the `site` and `membership` entries of the site with this id.
          schema: {type: integer, minimum: 1, maximum: 4294967295}
      responses:
        "200":
          description: The records, as they are now, oldest change first.
          content:
            application/json:
              schema:
                type: object
                required: [feed, next, twins]
                properties:
                  feed: {type: string, minLength: 1}
                  next: {type: integer, minimum: 0, description: "`after` of the next question"}
                  twins: {$ref: "#/components/schemas/Records"}
                  excluded: &exclusions
                    type: array
                    items:
                      type: object
                      required: [id, account, state]
                      properties:
                        id: {type: integer, minimum: 1, maximum: 4294967295}
                        account: {type: string, pattern: "^([0-9a-f]{64})?$", description: empty if it is not known}
                        state: {enum: [deleted, suspended, active]}
                  entries: {$ref: "#/components/schemas/Entries"}
                  more: {const: true, description: "only with `directory`: the page is full"}
        "403":
          description: The site was removed from its network. `entries` has the removal if that ended a long poll.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Error"}
        "400": {$ref: "#/components/responses/Malformed"}
        "401": {$ref: "#/components/responses/Stranger"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /excluded:
    get:
      summary: The twins that the operator has deleted or suspended
      description: >
        A claim, record or name with the id or a key of a deleted twin gets 403 with `"deleted": true`. A shared
        registry lists no twins here.
      parameters:
        - name: after
          in: query
          schema: {type: integer, minimum: 0, maximum: 4294967295, default: 0}
        - name: limit
          in: query
          schema: {type: integer, minimum: 1, maximum: 1000, default: 100}
      responses:
        "200":
          description: One page, by id.
          content:
            application/json:
              schema:
                type: object
                required: [excluded, next]
                properties:
                  excluded: *exclusions
                  next: {type: [integer, "null"], description: "`after` of the next page; null at the end"}
        "400": {$ref: "#/components/responses/Malformed"}
        "401": {$ref: "#/components/responses/Stranger"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /network/sites/{id}:
    parameters:
      - name: id
        in: path
        required: true
        schema: {type: integer, minimum: 1, maximum: 4294967295}
    get:
      summary: A site of a named network
      description: Only a relay of a named network serves the paths under /network; see docs/protocol/directory.md.
      responses: &site
        "200":
          description: The site's `site` entry, followed by its `membership` entries.
          content:
            application/json:
              schema:
                type: object
                required: [entries, twin, named]
                properties:
                  entries: {$ref: "#/components/schemas/Entries"}
                  twin: {oneOf: [{$ref: registry_record.schema.json}, {type: "null"}]}
                  named: {type: boolean, description: whether the site holds the name in its entry}
        "404": {$ref: "#/components/responses/Absent"}
        "400": {$ref: "#/components/responses/Malformed"}
        "401": {$ref: "#/components/responses/Stranger"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /network/names/{name}:
    parameters:
      - name: name
        in: path
        required: true
        schema: {$ref: "#/components/schemas/SiteName"}
    get:
      summary: The site that holds this name
      responses: *site

  /network/entries:
    get:
      summary: Entries of the directory, in the order in which this relay got them
      parameters:
        - name: channel
          in: query
          required: true
          schema: {$ref: "#/components/schemas/Channels"}
        - name: after
          in: query
          description: a number of /changes
          schema: {type: integer, minimum: 0, maximum: 9007199254740991, default: 0}
        - name: limit
          in: query
          schema: {type: integer, minimum: 1, maximum: 1000, default: 500}
      responses:
        "200":
          description: One page, with at most 512 KiB of entries.
          content:
            application/json:
              schema:
                type: object
                required: [feed, entries, next, more]
                properties:
                  feed: {type: string, minLength: 1}
                  entries: {$ref: "#/components/schemas/Entries"}
                  next: {type: integer, minimum: 0, description: "`after` of the next page"}
                  more: {type: boolean}
        "400": {$ref: "#/components/responses/Malformed"}
        "401": {$ref: "#/components/responses/Stranger"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}
    post:
      summary: Give the relay entries that it may lack
      description: Their signatures are the authorization.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [entries]
              properties:
                entries: {$ref: "#/components/schemas/Entries", maxItems: 500}
      responses:
        "200":
          description: The number of entries that were new.
          content:
            application/json:
              schema: &added
                type: object
                required: [added]
                properties:
                  added: {type: integer, minimum: 0}
        "400": {$ref: "#/components/responses/Malformed"}
        "403":
          description: The signing key has not signed an entry. Those before it were merged. After a replacement, `entries` states the keys.
          content:
            application/json:
              schema:
                allOf: [{$ref: "#/components/schemas/Error"}, *added]
        "408": {$ref: "#/components/responses/TooSlow"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}

  /network/digests:
    get:
      summary: The digests of channels
      parameters:
        - name: channels
          in: query
          description: by default, all that have entries
          schema: {$ref: "#/components/schemas/Channels"}
      responses:
        "200":
          description: The digests, which include all entries up to the change number `next`.
          content:
            application/json:
              schema:
                type: object
                required: [feed, next, digests]
                properties:
                  feed: {type: string, minLength: 1}
                  next: {type: integer, minimum: 0}
                  digests: {type: object, additionalProperties: {type: integer, minimum: 0, maximum: 281474976710655}}
        "400": {$ref: "#/components/responses/Malformed"}
        "401": {$ref: "#/components/responses/Stranger"}
        "429": {$ref: "#/components/responses/TooMany"}
        "503": {$ref: "#/components/responses/Unavailable"}

components:
  schemas:
    Channels: {type: string, description: "at most 100 channels, separated by commas, or `*` for all"}
    Entries:
      type: array
      maxItems: 1000
      items:
        type: object
        required: [channel, key, epoch, sequence, value, signature]
        properties:
          channel: {type: string, pattern: "^[a-z0-9@][a-z0-9@._-]{0,127}$"}
          key: {type: string, pattern: "^[a-z0-9][a-z0-9@./_-]{0,255}$"}
          epoch: {type: integer, minimum: 1, maximum: 4294967295}
          sequence: {type: integer, minimum: 1, maximum: 9007199254740991}
          value: {type: string, pattern: "^[ -~]{1,4096}$", description: JSON text}
          signature: {type: string, pattern: "^65[0-9a-f]{128}$"}
    Error:
      type: object
      required: [error]
      properties:
        error: {type: string, minLength: 1, description: what is wrong and what to do}
    Records:
      type: array
      maxItems: 1000
      items: {$ref: registry_record.schema.json}
    SiteName: {type: string, pattern: "^[a-z][a-z0-9-]{0,62}$"}
    SignedName:
      type: object
      description: What is signed, byte by byte, is in rmb_peer/protocol/name_record.py.
      required: [id, name, version, key, signature]
      properties:
        id: {type: integer, minimum: 1, maximum: 4294967295}
        name: {$ref: "#/components/schemas/SiteName"}
        version: {type: integer, minimum: 1, maximum: 9007199254740991}
        key: {type: string, pattern: "^[0-9a-f]{64}$", description: the public key that signed}
        signature: {type: string, pattern: "^(65|73)[0-9a-f]{128}$"}
    Claim:
      type: object
      required: [account, audience, signature]
      properties:
        account: {type: string, pattern: "^[0-9a-f]{64}$", description: 32 bytes in hex; the public signing key}
        audience:
          type: string
          minLength: 1
          maxLength: 253
          description: host or host:port of the registry's URL, lower case, without the scheme's own port
        signature: {type: string, pattern: "^(65|73)[0-9a-f]{128}$", description: by the account's key}
        name:
          type: string
          pattern: "^[a-z][a-z0-9-]{0,62}$"
          description: the chosen site name, if the invitation has a pattern; 409 if it is not free. It is not signed

  requestBodies:
    Claim:
      required: true
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Claim"}

  responses:
    Claimed:
      description: The account's id; 201 when it was allocated just now.
      content:
        application/json:
          schema:
            type: object
            required: [id]
            properties:
              id: {type: integer, minimum: 1, maximum: 4294967295}
    Record:
      description: The record; 201 when it is the first of this twin.
      content:
        application/json:
          schema: {$ref: registry_record.schema.json}
    Named:
      description: >
        The signed name, with the record of its twin. A client uses the name only if `key` is that twin's account, a
        former account, or a valid working key.
      content:
        application/json:
          schema:
            allOf:
              - $ref: "#/components/schemas/SignedName"
              - type: object
                required: [twin]
                properties:
                  twin: {$ref: registry_record.schema.json}
    Absent:
      description: There is no such twin. Any other 404 comes from a server that is no registry.
      content:
        application/json:
          schema:
            allOf:
              - $ref: "#/components/schemas/Error"
              - type: object
                required: [absent]
                properties:
                  absent: {const: true}
                  deleted: {const: true, description: the operator has deleted the twin}
                  entries: {$ref: "#/components/schemas/Entries", description: "under /network, the site's removal"}
                  provisional:
                    const: true
                    description: the account has a provisional id, whose record it can read with proof of its key
    Malformed:
      description: The request has another form than expected.
      content: &error
        application/json:
          schema: {$ref: "#/components/schemas/Error"}
    Stranger:
      description: The relay is closed to strangers, and the request does not show that it is a member's.
      content: *error
    Refused:
      description: Not signed by this account's key, made out to another registry, not this account's id, or full.
      content: *error
    TooSlow:
      description: The body did not arrive within 10 seconds.
      content: *error
    TooLarge:
      description: The body is longer than 16 KiB, or than 1 MiB for entries.
      content: *error
    TooMany:
      description: Too many requests from one address or site, or too many joins; `Retry-After`, if present, says for how many seconds to wait.
      content: *error
    Unavailable:
      description: >-
        The store does not answer, or the relay waits for the directory of a new signing key, which `entries` then states.
        `Retry-After` says for how many seconds to wait.
      content: *error
