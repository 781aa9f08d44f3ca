//! The two steps of an action: its form, and the review of what it will do.

use maud::{Markup, html};

use super::Form;
use super::fields::Field;
use crate::action::{Action, Refusal};
use crate::html::layout::Page;
use crate::html::parts::{icon, sentence};
use crate::severity::Severity;

/// The fields keep what was typed.
pub fn form(form: &Form<'_>, refusal: Option<&Refusal>) -> Page {
    let fields = form.fields();
    let focused = refusal.and_then(|refusal| refusal.field).or(fields.first().map(|field| field.name));
    let content = html! {
        @for field in &fields { (input(field, form.values.raw(field.name), refusal, focused == Some(field.name))) }
        div.actions {
            @if !fields.is_empty() { button.primary name="step" value="review" { "Review" } }
            a.button href=(form.subject.address()) { @if fields.is_empty() { "Back" } @else { "Cancel" } }
        }
    };
    frame(form, &fields, refusal, &content)
}

pub fn review(form: &Form<'_>, action: &Action, command: &str, refusal: Option<&Refusal>) -> Page {
    let fields = form.fields();
    let confirmation = form.confirmation(action).map(|name| Field {
        name: "confirm",
        label: "Name",
        hint: format!("This cannot be undone. To go on, type: {name}"),
        default: String::new(),
        choices: Vec::new(),
    });
    let content = html! {
        h2 { "What it will do" }
        (form.effect(action))
        h2 { "The same as a command" }
        pre id="command" { (command) }
        @for field in &fields { input type="hidden" name=(field.name) value=(form.values.get(field.name)); }
        @if let Some(field) = &confirmation { (input(field, form.values.raw(field.name), refusal, true)) }
        div.actions {
            button.primary.danger[confirmation.is_some()] name="step" value="run" { (form.kind.title()) }
            @if !fields.is_empty() { button name="step" value="edit" { "Edit" } }
            a.button href=(form.subject.address()) { "Cancel" }
        }
    };
    frame(form, confirmation.as_slice(), refusal, &content)
}

fn frame(form: &Form<'_>, fields: &[Field], refusal: Option<&Refusal>, content: &Markup) -> Page {
    let body = html! {
        h1 { (form.title()) }
        @if let Some(refusal) = refusal {
            div.banner.critical id="refusal" role="alert" {
                (icon(Severity::Critical))
                div {
                    @match fields.iter().find(|field| Some(field.name) == refusal.field) {
                        Some(field) => p { strong { "Correct the field " (field.label) "." } },
                        None => p { strong { "This was refused." } },
                    }
                    p { (sentence(&refusal.message)) }
                }
            }
        }
        form.card.form method="post" action=(form.address()) { (content) }
    };
    Page { title: form.title(), section: "", body }
}

fn input(field: &Field, typed: Option<&str>, refusal: Option<&Refusal>, has_focus: bool) -> Markup {
    let (value, hint) = (typed.unwrap_or(&field.default), format!("hint-{}", field.name));
    let error = refusal.filter(|refusal| refusal.field == Some(field.name));
    let (id, invalid) = (format!("field-{}", field.name), error.map(|_| "true"));
    html! {
        div.field {
            label for=(id) { (field.label) }
            @if field.choices.is_empty() {
                input id=(id) name=(field.name) value=(value) aria-describedby=(hint) aria-invalid=[invalid] autofocus[has_focus]
                    autocomplete="off" autocapitalize="none" spellcheck="false";
            } @else {
                select id=(id) name=(field.name) aria-describedby=(hint) aria-invalid=[invalid] autofocus[has_focus] {
                    @for choice in &field.choices { option selected[choice == value] { (choice) } }
                }
            }
            p.muted id=(hint) { @if let Some(error) = error { strong.error { (sentence(&error.message)) } " " } (field.hint) }
        }
    }
}
