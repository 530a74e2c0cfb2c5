/** Each step of the saga: its state and task, and the state and task that undo it. */
const STEPS = [
  ["Validating", "validate"],
  ["Reserving", "reserve", "Releasing", "release"],
  ["Scoring", "score"],
  ["Redeeming", "redeem", "Crediting", "credit"],
  ["Charging", "charge", "Refunding", "refund"],
  ["Invoicing", "invoice", "Voiding", "void"],
  ["Picking", "pick", "Restocking", "restock"],
  ["Packing", "pack", "Unpacking", "unpack"],
  ["Booking", "book", "Unbooking", "unbook"],
  ["Shipping", "ship"],
  ["Notifying", "notify"],
] as const;

/** A saga of 20 states. If a step fails, those before it are undone in reverse order. */
export function sagaDefinition(machine: string) {
  const states: Record<string, object> = { Done: { type: "final" }, Failed: { type: "final" } };
  let onError = "Failed";
  for (const [index, [state, task, undoState, undoTask]] of STEPS.entries()) {
    states[state] = { invoke: { task, onDone: STEPS[index + 1]?.[0] ?? "Done", onError } };
    if (undoState) {
      states[undoState] = { invoke: { task: undoTask, onDone: onError } };
      onError = undoState;
    }
  }
  return { format: 1, machine, version: 1, initial: "Validating", states };
}

/** A machine of 20 states: four phases with four steps each, most of which can be cancelled. */
export function nestedDefinition(machine: string) {
  const phase = (next: string, ...steps: string[]) => ({
    initial: steps[0],
    on: { cancel: "#Cancelled" },
    states: Object.fromEntries(
      steps.map((step, index) => [step, { on: { next: steps[index + 1] ?? `#${next}` } }]),
    ),
  });
  const states = {
    Application: phase("Assessment", "Draft", "Submitted", "Identified", "Complete"),
    Assessment: phase("Contract", "Scoring", "Valuation", "Review", "Decided"),
    Contract: phase("Payout", "Offered", "Accepted", "Signed"),
    Payout: phase("Active", "Ordered", "Approved", "Sent"),
    Active: { type: "final" },
    Cancelled: { type: "final" },
  };
  return { format: 1, machine, version: 1, initial: "Application", states };
}
