openapi: 3.1.0
info:
  title: The routes between partner networks
  version: "1"
  description: See section 6 of docs/protocol/directory.md. Errors have the form of those in registry.openapi.yaml.
servers:
  - url: /registry/v1
paths:
  /network/partners:
    post:
      summary: Become a partner of this network. A repetition gets the same response.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [key, partner_ticket, entries, signature]
              properties:
                key: {type: string, description: "the joining network's key, in hex"}
                partner_ticket: {type: string}
                entries: {$ref: "registry.openapi.yaml#/components/schemas/Entries"}
                signature: {type: string}
      responses:
        "200":
          description: The entry about the partner, and those of the keys and the relays.
          content:
            application/json:
              schema:
                type: object
                properties:
                  entries: {$ref: "registry.openapi.yaml#/components/schemas/Entries"}
        "400": {$ref: "registry.openapi.yaml#/components/responses/Malformed"}
        "403": {description: "The signature, the invitation or every relay is rejected."}
        "409": {description: This relay is not the primary.}
        "429": {description: Too many requests from this address have failed.}
        "503": {$ref: "registry.openapi.yaml#/components/responses/Unavailable"}

  /network/partners/{key}/extract:
    post:
      summary: Read the next page of what is shared with a partner. One of its relays signs the request.
      parameters:
        - {name: key, in: path, required: true, schema: {type: string}, description: "the partner's key, in hex"}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [cursor, wait, entries, not_imported]
              properties:
                cursor: {type: string, maxLength: 512, description: "that of the last page, or empty"}
                wait: {type: integer, description: "seconds to wait for a change; at most 20 are used"}
                entries: {$ref: "registry.openapi.yaml#/components/schemas/Entries"}
                not_imported: {type: array, maxItems: 100, items: {type: integer}}
      responses:
        "200":
          description: A page. Its cursor is unchanged if there is no news.
          content:
            application/json:
              schema:
                type: object
                properties:
                  entries: {$ref: "registry.openapi.yaml#/components/schemas/Entries"}
                  twins: {type: array, items: {type: object}}
                  cursor: {type: string}
                  more: {type: boolean}
                  revision: {type: integer, description: "2; a page without it is rejected"}
                  newer_entry: {type: [object, "null"], description: "a later entry of the requesting relay than it sent"}
        "400": {$ref: "registry.openapi.yaml#/components/responses/Malformed"}
        "401": {description: "No relay of that partner has signed the request. If it uses a replaced key, `entries` has the present keys."}
        "403": {description: "An entry is forged, or states another recovery key than the pinned one."}
        "409": {description: "This relay is no longer the primary, or the partnership cannot resume under its name."}
        "429": {description: The partner is over its rate.}
        "503": {$ref: "registry.openapi.yaml#/components/responses/Unavailable"}
