import type { JsonObject } from "quorate";
import { Link, Navigate } from "react-router";
import { creationFields } from "../../api/fields";
import { useClient } from "../../api/session";
import { useWrite } from "../../api/writes";
import { DialogButtons, FieldInputs, Form, readFields, SubmitButton } from "../../components/forms";
import { ErrorNotice, ResultNotice } from "../../components/Notice";
import { Dialog } from "../../components/parts";
import { routes } from "../../routes";

export function CreateDialog(props: {
  machine: string;
  definition: JsonObject;
  onClose: () => void;
}) {
  const { machine, onClose } = props;
  const client = useClient();
  const fields = creationFields(props.definition);
  const create = useWrite(["create", machine], (input: JsonObject, identity) =>
    client.create(machine, { ...input, ...identity }),
  );
  const id = create.data?.id;
  if (id && !create.isRetry) return <Navigate to={routes.instance(machine, id)} />;
  return (
    <Dialog title={`Create an instance of ${machine}`} onClose={onClose}>
      <Form
        label="Create"
        onSubmit={(values) =>
          create.mutate({ id: values.id || undefined, context: readFields(fields, values) })
        }
      >
        <label>
          Id
          <input name="id" placeholder="generated if empty" autoComplete="off" />
        </label>
        <FieldInputs fields={fields} />
        <ErrorNotice error={create.error} />
        {id && (
          <ResultNotice isRetry>
            Created <Link to={routes.instance(machine, id)}>{id}</Link>.
          </ResultNotice>
        )}
        <DialogButtons onClose={onClose}>
          <SubmitButton isPending={create.isPending}>Create</SubmitButton>
        </DialogButtons>
      </Form>
    </Dialog>
  );
}
