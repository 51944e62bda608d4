import type { components } from "./api";

const order: components["schemas"]["Buy"] = { show: "opera", seats: 2 };

function describe(outcome: components["schemas"]["Outcome"]): string {
    return outcome.type === "sold" ? `ticket ${outcome.ticket} for ${order.show}` : outcome.type;
}

// @ts-expect-error: a sale has a ticket
describe({ type: "sold" });
